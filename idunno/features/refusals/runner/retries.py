"""Ends the retries of HTTP libraries after a connection that the sandbox has refused.

Such a refusal lasts as long as the process. The caller gets the exception of the library's last
retry, so its fallbacks work as they would after the wait. Other errors are retried as usual.
"""

from __future__ import annotations

from collections.abc import Callable, Collection
from functools import wraps
from typing import Any
from urllib.parse import urlsplit

from idunno.features.refusals.runner.reporter import SERVICES
from idunno.sandbox.child.after_import import after_import, hidden
from idunno.sandbox.child.restrictions import Restrictions


def end_futile_retries(restrictions: Restrictions) -> None:
    """Call it once, before the model's code runs."""
    if not restrictions.has_whole_network:
        retries = FutileRetries(restrictions.ports)
        after_import({"urllib3.util.retry": retries.end_in_urllib3, "huggingface_hub.utils._http": retries.end_in_hub})


class FutileRetries:
    """The patches for a process that may connect only to these ports."""

    def __init__(self, ports: Collection[int]) -> None:
        self._ports = ports

    def end_in_urllib3(self, module: Any) -> None:
        """requests retries through it too."""
        original = module.Retry.increment

        @wraps(original)
        @hidden
        def increment(retry: Any, *arguments: Any, **keywords: Any) -> Any:
            pool = keywords.get("_pool")
            if keywords.get("error") is not None and retry.total is not False and self._refuses_pool(pool):
                retry = retry.new(total=0)
            return original(retry, *arguments, **keywords)

        module.Retry.increment = increment

    def end_in_hub(self, module: Any) -> None:
        for name in ("http_backoff", "http_stream_backoff"):
            if (original := getattr(module, name, None)) is not None:
                setattr(module, name, self._without_retries(original))

    def _without_retries(self, request: Callable[..., Any]) -> Callable[..., Any]:
        @wraps(request)
        @hidden
        def request_once(method: str, url: str, **keywords: Any) -> Any:
            if self._refuses_url(str(url)):
                keywords["max_retries"] = 0
            return request(method, url, **keywords)

        return request_once

    def _refuses_pool(self, pool: Any) -> bool:
        if self._ports and hasattr(pool, "_socks_options"):  # its port is the target's, not the proxy's
            return False
        server = getattr(pool, "proxy", None) or pool
        return server is not None and (server.port or SERVICES.get(server.scheme)) not in self._ports

    def _refuses_url(self, url: str) -> bool:
        """A request through a proxy goes to another port."""
        from urllib.request import getproxies  # it would slow every model's start

        if self._ports and getproxies():
            return False
        parts = urlsplit(url)
        return (parts.port or SERVICES.get(parts.scheme)) not in self._ports
