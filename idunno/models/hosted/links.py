"""Links, by which an app in a container calls another deployment (decision 105)."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable, Mapping
from typing import Final, NamedTuple

from idunno.base.errors import InvalidArgument
from idunno.base.ids import check_label

LINKS_MAX: Final = 20
_TYPED: Final = r"(?:([^:/=]+)=)?(\w+://)?([^:/=]+)(?::([0-9]{1,9}))?(/.*)?"
_TAKEN_HOSTS: Final = ("container", "host.containers.internal", "host.docker.internal")
_MACHINE: Final = r"[0-9]+(\.[0-9]+){3}|host\.(containers|docker)\.internal"
_OWN_HOST: Final = r"(.*\.)?localhost(\.localdomain)?|ip6-(localhost|loopback)|127(\.[0-9]+){3}|0\.0\.0\.0|\[?::1?\]?"


class Link(NamedTuple):
    """In the caller's container, `http://HOST:PORT` reaches the deployment `target`."""

    host: str
    target: str
    port: int

    def __str__(self) -> str:
        """As `--link` takes it."""
        return ("" if self.host == self.target.lower() else f"{self.host}=") + f"{self.target}:{self.port}"


def links_in(setting: Mapping[str, str]) -> tuple[Link, ...]:
    """`setting`: as in ModelConfig."""
    found = []
    for host, value in setting.items():
        target, _, port = value.rpartition(":")
        found.append(Link(host, target, int(port)))
    return tuple(found)


def is_own_host(host: str) -> bool:
    """Whether the host name or address means the caller's own machine or container."""
    return bool(re.fullmatch(_OWN_HOST, host))


def links_setting(texts: Iterable[str]) -> dict[str, str]:
    """The setting for these values of `--link`. Raises InvalidArgument."""
    links: dict[str, Link] = {}
    for link in map(_parsed, texts):
        if links.setdefault(link.host, link) != link:
            raise InvalidArgument(f"{links[link.host]} and {link} have one host name: give only one of them")
    return {host: f"{link.target}:{link.port}" for host, link in links.items()}


def _parsed(text: str) -> Link:
    if not (match := re.fullmatch(_TYPED, str(text).strip())):
        raise InvalidArgument(
            f"{str(text)[:80]!r} is no link: write DEPLOYMENT:PORT or HOST=DEPLOYMENT:PORT, such as api:8000"
        )
    host, scheme, target, port, path = match.groups()
    names_machine = is_own_host(target.lower()) or re.fullmatch(_MACHINE, target.lower())
    if names_machine or (target.isdigit() and not port):
        raise InvalidArgument(f"a link names the deployment to call, not {target[:80]}: write one such as api:8000")
    link = Link((host or target).lower().removesuffix("."), check_label("model", target), int(port or 80))
    if scheme and scheme.lower() != "http://":
        raise InvalidArgument("a link carries only plain HTTP: for other protocols, use `--network PORT`")
    if is_own_host(link.host):
        plain = link._replace(host=target.lower())
        raise InvalidArgument(f"{link.host[:80]} cannot name a link: write {plain}, which also answers at localhost")
    if link.host in _TAKEN_HOSTS:
        raise InvalidArgument(f"every container has the host name {link.host}: write backend={target}:{link.port}")
    if scheme or path:
        raise InvalidArgument(f"a link has no scheme or path: write {link}")
    if not port or not 0 < link.port < 65536:
        raise InvalidArgument(
            f"a link needs the port that the code calls, from 1 to 65535: write {link._replace(port=8000)} "
            f"for http://{link.host}:8000, or {link._replace(port=80)} for http://{link.host}"
        )
    return link


def reached_from(first: Iterable[str], next_of: Callable[[str], Iterable[str]]) -> list[str]:
    """These deployments, and all to which a chain of links leads. Links may form a cycle."""
    found = list(dict.fromkeys(first))
    for name in found:
        found += set(next_of(name)).difference(found)
    return sorted(found)
