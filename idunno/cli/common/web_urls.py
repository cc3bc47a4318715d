"""Finds the URLs of a deployment that work from the user's machine, or what is missing."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator, Sequence
from typing import TYPE_CHECKING, Final, NamedTuple
from urllib.parse import urlsplit

if TYPE_CHECKING:
    from idunno.client.api import Cluster
    from idunno.coordinator.api import Member
    from idunno.features.domain.api import Hosts
    from idunno.models.hosted.config import ModelConfig
    from idunno.scheduler.api.calls import ModelInfo

_is_loopback: Final = re.compile(r"https?://(127\.|\[::1\])").match
_FOR_CALLS: Final = "for API calls, not for a browser"
"""Below /web/, all apps share an origin, so a browser isolates a page, which then cannot post."""


class WebUrls(NamedTuple):
    """The URLs of a deployment. Those of host names are apart: a script may not resolve them."""

    host_urls: Sequence[str] = ()
    urls: Sequence[str] = ()  # its own ports, and /web/NAME/ at one node
    links: Sequence[str] = ()  # those for the user's machine, each with its condition
    advice: Sequence[str] = ()  # what is missing
    is_page: bool = False

    def notes(self) -> list[str]:
        lead = "open it in a browser:" if self.is_page else "it is served at"
        return [*(f"{lead} {link}" for link in self.links), *self.advice]

    def json_fields(self) -> dict[str, list[str]]:
        fields = {"host_urls": self.host_urls, "urls": self.urls}
        return {name: list(urls) for name, urls in fields.items() if urls}


class App(NamedTuple):
    """What the URLs of a web app follow from."""

    name: str
    config: ModelConfig
    at_domain: Hosts
    members: Sequence[Member]
    local: Sequence[Member]  # those on the user's machine
    is_page: bool = False  # of Gradio or Streamlit, which needs an origin of its own


async def web_urls(cluster: Cluster, info: ModelInfo, waiting: Callable[[str], None] | None = None) -> WebUrls:
    """With `waiting`, which is told the reason, it waits for pending certificates."""
    from idunno.client.serving.stored import container_of
    from idunno.features.config.client import config_of
    from idunno.features.domain.client import hosts_of
    from idunno.models.hosted.web import WEB

    name = info.model
    if info.runtime != WEB:
        return model_urls(name, await hosts_of(cluster, ""))

    from idunno.features.domain.client.waiting import wait_for_hosts

    at_domain = await (wait_for_hosts(cluster, name, waiting) if waiting else hosts_of(cluster, name))
    container = await container_of(cluster, name, info.version)
    members = [member for member in await cluster.members() if member.state == "active"]
    local = await _local_members(cluster, members)
    is_page = container is not None and bool(container.framework)
    urls = app_urls(App(name, await config_of(cluster, name), at_domain, members, local, is_page))
    if container is not None and "--task" in dict(container.flags):
        as_model = f"those are the engine's own paths; OpenAI's clients call the cluster's /v1, with the model {name}"
        return urls._replace(advice=[as_model, *urls.advice])
    return urls


def model_urls(name: str, own: Hosts) -> WebUrls:
    """Those of a model that is no web app. `own` has the domain's own host."""
    links = [f"{host.url}/models/{name}" for host in own.working()]
    return WebUrls(links, links=links, advice=[_key_advice(name)] if links else _warnings(own))


def app_urls(app: App) -> WebUrls:
    name, at_domain = app.name, app.at_domain
    working = [f"{host.url}/" for host in at_domain.working()]
    advice = _warnings(at_domain)
    if working and not app.config.public:
        advice.append(f"{_key_advice(name)}. A browser takes it as the password, with any user name")
    if not working:
        advice += _missing(app)
    links = [*(working or _node_links(app)), *(f"{url}/{_in_brackets(_condition(url))}" for url in _reached(app, name))]

    origin = _best([url for member in app.members for url in member.urls.get("", ())])
    assigned = [_assigned_url(host, url) for host in app.config.hosts for url in origin]
    hosts = [*working, *(f"{host.url}/" for host in at_domain.hosts)] or assigned
    ports = dict.fromkeys(f"{url}/" for member in app.members for url in member.urls.get(name, ()))
    return WebUrls(
        host_urls=[*dict.fromkeys(hosts), *_local_urls(app.members, name)[:1]],
        urls=[*ports, *(f"{url}/web/{name}/" for url in origin)],
        links=links,
        advice=advice,
        is_page=app.is_page,
    )


def _warnings(at_domain: Hosts) -> list[str]:
    return [f"warning: {text}" for text in at_domain.obstacles()]


def _key_advice(name: str) -> str:
    command = f"idunno token new --http USER --allow predict --model {name}"
    return f"callers send `Authorization: Bearer KEY`; its owner or an admin creates a key with `{command}`"


def _node_links(app: App) -> Iterator[str]:
    """The links of an app that has no working host name at the domain's ports."""
    yield from _local_urls(app.local, app.name)[:1]
    origin = _best(_reached(app, ""))
    for url in origin if not app.at_domain.domain else ():
        way = "a load balancer with its certificate" if url.startswith("https:") else urlsplit(url).hostname
        key = "" if app.config.public else ", with a key as the password"
        yield from (f"{_assigned_url(host, url)} (once that name leads to {way}{key})" for host in app.config.hosts)
    if app.is_page:
        return
    if app.at_domain.domain and not app.at_domain.hosts and not app.at_domain.error:
        yield f"{app.at_domain.url}/web/{app.name}/{_in_brackets(_FOR_CALLS, 'it needs a key')}"
    yield from (f"{url}/web/{app.name}/{_in_brackets(_FOR_CALLS, _condition(url))}" for url in origin)


def _missing(app: App) -> Iterator[str]:
    """What such an app lacks."""
    name, domain, hosts = app.name, app.at_domain.domain, app.config.hosts
    is_local = bool(_local_urls(app.local, name))
    if domain and not app.at_domain.hosts:
        yield (
            f"{name} has no host name below {domain}, which takes a name of lower-case letters, digits and hyphens "
            f"that is not in use: an admin gives it one with `idunno config {name} --host HOST`"
        )
    elif not domain and (hosts or not is_local):
        is_open = any(not _is_loopback(url) for member in app.members for url in member.urls.get("", ()))
        why = "the cluster has no domain" if is_open else "the nodes' HTTP is not open to other machines"
        yield f"{why}: for an HTTPS link to {name}, an admin runs `idunno domain set DOMAIN --email ADDRESS`"
    if is_local or any(_node_links(app)) or _reached(app, name):
        return
    for member in app.members:
        for url in _local_urls([member], name):
            port = urlsplit(url).port
            yield f"until then, run `ssh -L {port}:localhost:{port} {_host_of(member)}`, and open {url}"
            return


def _reached(app: App, key: str) -> list[str]:
    """The members' URLs under this key, without the loopback addresses of other machines."""
    found = ((member, url) for member in app.members for url in member.urls.get(key, ()))
    return list(dict.fromkeys(url for member, url in found if member in app.local or not _is_loopback(url)))


def _best(origins: Sequence[str]) -> list[str]:
    """At most one, and if possible one that other machines reach."""
    return sorted(origins, key=lambda url: not url.startswith("https:"))[:1]


def _condition(url: str) -> str:
    return "it may need a key and the cluster's CA: see `idunno docs access`" if url.startswith("https:") else ""


def _in_brackets(*remarks: str) -> str:
    return f" ({'; '.join(filter(None, remarks))})" if any(remarks) else ""


async def _local_members(cluster: Cluster, members: Sequence[Member]) -> list[Member]:
    from idunno.client.connection.locate import SocketEndpoint

    local = [member for member in members if _is_on_this_machine(member)]
    if local or not isinstance(cluster.session.place.endpoints[0], SocketEndpoint):
        return local
    connected = (await cluster.status()).node  # behind NAT, its address is not this machine's
    return [member for member in members if member.name == connected]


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


def _assigned_url(host: str, origin: str) -> str:
    """Without a domain, TLS for a host name is a balancer's job, so its port is the usual one."""
    if origin.startswith("https:"):
        return f"https://{host}/"
    return f"http://{host}:{urlsplit(origin).port}/"


def _local_urls(members: Sequence[Member], model: str) -> list[str]:
    if "" in model.split("."):  # no host name has an empty label
        return []
    origins = [urlsplit(url) for member in members for url in member.urls.get("", ())]
    local = [origin for origin in origins if origin.scheme == "http" and origin.hostname in ("127.0.0.1", "::1")]
    return [f"http://{model.lower()}.localhost:{origin.port}/" for origin in local]
