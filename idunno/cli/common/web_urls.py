"""Finds the URLs of a web app."""

from __future__ import annotations

import re
from collections.abc import Sequence
from typing import TYPE_CHECKING, Final, NamedTuple
from urllib.parse import urlsplit

if TYPE_CHECKING:
    from idunno.client.api import Cluster
    from idunno.coordinator.api import Member

_predates_host_names: Final = re.compile(r"0\.[0-5]\.").match


class WebUrls(NamedTuple):
    """The URLs of a web app. Those of host names are apart, since a script may not resolve them."""

    host_urls: Sequence[str] = ()
    urls: Sequence[str] = ()  # its own ports, and /web/NAME/ at one node

    def shown(self) -> list[str]:
        return [*self.host_urls, *self.urls]

    def json_fields(self) -> dict[str, list[str]]:
        return {name: list(urls) for name, urls in self._asdict().items() if urls}


async def web_urls(cluster: Cluster, model: str, kind: str) -> WebUrls:
    """Empty for another kind of model."""
    from idunno.features.config.client import config_of
    from idunno.models.hosted.web import WEB

    if kind != WEB:
        return WebUrls()
    config = await config_of(cluster, model)
    return urls_at(await cluster.members(), model, config.hosts)


def urls_at(members: Sequence[Member], model: str, hosts: Sequence[str]) -> WebUrls:
    """`hosts`: the names in the model's settings."""
    ports = dict.fromkeys(f"{url}/" for member in members for url in member.urls.get(model, ()))
    origins = [url for member in members for url in member.urls.get("", ())]
    if not origins:
        return WebUrls(urls=list(ports))
    origin = min(origins, key=lambda url: not url.startswith("https:"))  # first one that other machines reach
    assigned = [_assigned_url(host, origin) for host in hosts]
    return WebUrls([*assigned, *_local_urls(members, model)[:1]], [*ports, f"{origin}/web/{model}/"])


def _assigned_url(host: str, origin: str) -> str:
    """TLS for a host name is a balancer's job, so its port is the usual one, not the node's."""
    if origin.startswith("https:"):
        return f"https://{host}/"
    return f"http://{host}:{urlsplit(origin).port}/"


def _local_urls(members: Sequence[Member], model: str) -> list[str]:
    if "" in model.split("."):  # no host name has an empty label
        return []
    current = [member for member in members if not _predates_host_names(member.version)]
    origins = [urlsplit(url) for member in current for url in member.urls.get("", ())]
    local = [origin for origin in origins if origin.scheme == "http" and origin.hostname in ("127.0.0.1", "::1")]
    return [f"http://{model.lower()}.localhost:{origin.port}/" for origin in local]
