"""The findings about FUSE, without which a node's volumes have no secondary."""

from __future__ import annotations

from collections.abc import Container, Iterator, Mapping

from idunno.base.text import some_of
from idunno.features.doctor.api import Finding


def of_mounts(place: str, reasons: Mapping[str, str], holders: Container[str]) -> Iterator[Finding]:
    """`place`: where they were tried, such as "a sandbox". `reasons`: why each node cannot mount,
    with the fix; "" if it can. `holders`: the nodes with a volume that could have a secondary."""
    nodes_by_reason: dict[str, list[str]] = {}
    for node, why in sorted(reasons.items()):
        if why and node in holders:
            text = f"its volumes in {place} have no secondary, because {why}"
            yield Finding("fuse", "warning", text, "fix that, then restart the node", node)
        else:
            nodes_by_reason.setdefault(why, []).append(node)
    for why, nodes in nodes_by_reason.items():
        outcome = "would have no secondary" if why else "can be mounted for its secondary"
        yield Finding("fuse", "ok", f"on {some_of(nodes)}, a volume in {place} {outcome}{f': {why}' if why else ''}")
