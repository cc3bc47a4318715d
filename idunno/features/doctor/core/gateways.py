"""The findings on the links between gateways, which carry WebSockets and large uploads."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection, Sequence
from typing import Final, NamedTuple

from idunno.base.text import some_of
from idunno.features.doctor.api import Finding

CHECK: Final = "gateway links"


class GatewayLink(NamedTuple):
    """One direction between the gateways of two nodes."""

    source: str
    target: str
    is_node_port: bool  # False: the target has a `gateway_port`
    error: str  # "" if it works


def of_gateway_links(links: Sequence[GatewayLink], untested: Collection[str]) -> list[Finding]:
    """`untested`: the nodes that could not take part."""
    failed = defaultdict[str, list[GatewayLink]](list)
    for link in links:
        if link.error:
            failed[link.target].append(link)
    findings = [_unreachable(to_one_node) for to_one_node in failed.values()]
    if untested:
        text = f"those of {some_of(sorted(untested))} were not tested, which needs a gateway that responds"
        findings.append(Finding(CHECK, "warning", text, "see the other findings, and run `idunno doctor` again"))
    if findings or not links:
        return findings
    return [Finding(CHECK, "ok", f"{len(links)} were tested, and can carry WebSockets and large uploads")]


def _unreachable(links: Sequence[GatewayLink]) -> Finding:
    first, sources = links[0], some_of([link.source for link in links])
    text = (
        f"{sources} cannot reach its gateway, so its apps get no WebSockets or large uploads from there: {first.error}"
    )
    if first.is_node_port:
        step = "run this again; if it stays, let firewalls and proxies pass all TCP to the node's port, not only TLS"
    else:
        step = "set `gateway_port = 0` in its node.toml and restart it, so that it needs only the node's port"
    return Finding(CHECK, "problem", text, step, first.target)
