"""The advice that a process gives, above all on the link or port for a refused connection."""

from __future__ import annotations

import re
from collections.abc import Sequence
from typing import Final, NamedTuple

from idunno.models.hosted import downloads
from idunno.models.hosted.links import is_own_host

USUAL_PORT: Final = 8000
"""Of APIs, and of a node's HTTP without keys."""
TARGET: Final = "TARGET"
NEEDS_CONTAINER: Final = "links work only in a container"
_DATABASE_PORTS: Final = (1433, 1521, 3306, 5432, 6333, 6379, 7687, 9200, 11211, 27017)
_SERVER_PORTS: Final = (*_DATABASE_PORTS, 443, 25, 465, 587, 1883, 5672, 9092)
"""Those of no deployment: databases, HTTPS, mail and brokers."""
_SERVER_HOST: Final = r".*(db|sql)|database|postgres|redis|mongo|rabbitmq|kafka|localhost"


class Advice(NamedTuple):
    """All that a sandboxed process may ask for. Its node checks it, and makes a Finding of it. A
    container's supervisor uses it too, which has only the standard library."""

    text: str = ""  # "": it is no warning, and counts only if the deploy fails
    ports: tuple[int, ...] = ()  # those that it has, and then the one that it lacks
    fetch: bool = False
    online: bool = False  # Hugging Face's offline mode must end
    relax: bool = False
    gain: str = ""  # of a container
    needs_link: bool = False  # and so a container, which it lacks
    link: str = ""  # as `--link` takes it, if target and port are known
    subject: str = ""  # a missing module, or the [HOST]:PORT that a link would serve
    python: str = ""  # another one, for which its pins have wheels
    rejects_hosts: bool = False  # the app does; `subject` has them, with commas

    def after(self, what: str) -> Advice:
        return self._replace(text=f"{what}: {self.text}")


ANY_PORT: Final = Advice("deploy it with `--network` and the port that it needs")
METADATA: Final = "a connection to a link-local or metadata address"
OWN_KEYS: Final = Advice("no option opens those; if the code needs a cloud's keys, give them with `--secret`")
ONLINE: Final = Advice(downloads.ONLINE, ports=(443,), online=True)


def for_download(*, has_fetched: bool) -> Advice:
    return Advice(downloads.FETCH_AGAIN if has_fetched else downloads.FETCH, fetch=True)


def for_ports(*ports: int) -> Advice:
    return Advice(f"to allow it, deploy with `--network {','.join(map(str, ports))}`", ports)


class Caller(NamedTuple):
    """What the advice for a deployment depends on."""

    model: str = "NAME"
    keyless_ports: Sequence[int] = (USUAL_PORT,)  # its node refuses these in `--network`
    secrets: Sequence[str] = ()
    likely_target: str = ""  # of its calls to localhost
    served_at: Sequence[str] = ()  # the host names of a web app's addresses

    def setting(self, host: str, port: int) -> str:
        """The command that links this address. A host that may be from a secret is not shown."""
        if not is_service_name(host):
            host = TARGET
        elif self._is_secret(host):
            host = f"HOST={TARGET}"
        return f"`idunno config {self.model} --link {host}:{port}`"

    def _is_secret(self, host: str) -> bool:
        return any(re.search(rf"(?i)(^|[/@]){host}($|[:/])", secret) for secret in self.secrets)

    def advice(self, host: str, port: int, otherwise: Advice, *, in_container: bool = False) -> Advice:
        """What allows a connection. `port`: 0 if unknown. `otherwise`: advice on `--network`."""
        if port in _SERVER_PORTS:
            return otherwise
        target = host if is_service_name(host) and not self._is_secret(host) else ""
        address = f"{target}:{port or USUAL_PORT}"
        text = f"to call a deployment there, run {self.setting(host, port or USUAL_PORT)}"
        if port and self.likely_target and is_own_host(host):
            target = self.likely_target
            text = f"if that call is for {target}, run `idunno config {self.model} --link {target}:{port}`"
        elif not port:
            text += " with the port that the code calls"

        if port in self.keyless_ports:
            other = "another server at that port needs http_require_keys = true in node.toml, and then `--network`"
        elif is_service_name(host):
            other = "another server needs `--network` with its port"
        elif port and is_own_host(host):
            how = "" if in_container else " and use `--container`"
            return otherwise._replace(text=f"{text}{how}; else, {otherwise.text}", subject=address)
        else:
            return otherwise

        if in_container:
            return Advice(f"{text}; {other}", subject=address)
        link = f"{target}:{port}" if target and port else ""
        return Advice(f"{text} ({NEEDS_CONTAINER}); {other}", needs_link=True, link=link, subject=address)


current = Caller()
"""In a model's process, its own."""


def is_service_name(host: str) -> bool:
    """Whether it looks like the name of another app in a Compose file."""
    return bool(re.fullmatch(r"[a-z]([a-z0-9_-]{0,61}[a-z0-9])?", host)) and not re.fullmatch(_SERVER_HOST, host)


def unused_links(model: str) -> str:
    """The warning for a version in the sandbox."""
    return f"{model} cannot use its links, because {NEEDS_CONTAINER}: deploy it as a web app with `--container`"
