"""Finds the URLs of a web app."""

from __future__ import annotations

import re
from collections.abc import Sequence
from typing import TYPE_CHECKING, Final, NamedTuple
from urllib.parse import urlsplit

if TYPE_CHECKING:
    from idunno.client.api import Cluster
    from idunno.coordinator.api import Member
    from idunno.models.hosted.config import ModelConfig

_predates_host_names: Final = re.compile(r"0\.[0-5]\.").match


class WebUrls(NamedTuple):
    """The URLs of a web app. Those of host names are apart, since a script may not resolve them."""

    host_urls: Sequence[str] = ()
    urls: Sequence[str] = ()  # its own ports, and /web/NAME/ at one node
    page: str = ""  # see `page_note`

    def shown(self) -> list[str]:
        return [*self.host_urls, *self.urls]

    def json_fields(self) -> dict[str, list[str]]:
        fields = {"host_urls": self.host_urls, "urls": self.urls}
        return {name: list(urls) for name, urls in fields.items() if urls}


async def web_urls(cluster: Cluster, model: str, kind: str) -> WebUrls:
    """Empty for another kind of model."""
    from idunno.features.config.client import config_of
    from idunno.models.hosted.web import WEB

    if kind != WEB:
        return WebUrls()
    config = await config_of(cluster, model)
    return urls_at(await cluster.members(), model, config.hosts)


async def page_note(cluster: Cluster, model: str, version: int) -> str:
    """How to open a Gradio or Streamlit app in a browser; "" for another model."""
    from idunno.client.serving.stored import container_of
    from idunno.features.config.client import config_of

    container = await container_of(cluster, model, version)
    if container is None or not container.framework:
        return ""
    members = [member for member in await cluster.members() if member.state == "active"]
    local = [member for member in members if _is_on_this_machine(member)]
    return how_to_open(model, await config_of(cluster, model), members, local)


def how_to_open(model: str, config: ModelConfig, members: Sequence[Member], local: Sequence[Member]) -> str:
    """Such a page needs an origin of its own. `local`: the members on the user's machine."""
    urls = urls_at(members, model, config.hosts)
    links = _local_urls(local, model)[:1]
    if config.hosts and urls.host_urls:
        login = "" if config.public else " (any user name, and a key of `idunno token new --http NAME` as the password)"
        links.append(urls.host_urls[0] + login)
    if not links:  # its own ports
        reached = [
            url for member in members for url in member.urls.get(model, ()) if member in local or "https:" in url
        ]
        links = [f"{url}/ (unless that address needs a key)" for url in reached[:1]]
    if links:
        return f"open it in a browser: {' or '.join(links)}"
    if not urls.urls:
        return "no node serves HTTP, so no browser can open it: set `http` in node.toml"
    advice = (
        f"its page does not work below /web/: an admin gives it a host name with `idunno config {model} --host HOST`"
    )
    for member in members:
        for url in _local_urls([member], model):
            port = urlsplit(url).port
            return f"{advice}; or run `ssh -L {port}:localhost:{port} {_host_of(member)}`, and open {url}"
    return advice


def _host_of(member: Member) -> str:
    return member.address.rpartition(":")[0].strip("[]")


def _is_on_this_machine(member: Member) -> bool:
    """Only an address of this machine can be bound."""
    import socket

    host = _host_of(member)
    try:
        with socket.socket(socket.AF_INET6 if ":" in host else socket.AF_INET) as probe:
            probe.bind((host, 0))
    except OSError:
        return False
    return True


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
