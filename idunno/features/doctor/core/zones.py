"""The finding on how the voters are spread over zones."""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence

from idunno.coordinator.state_machine.schema.records import NodeRecord
from idunno.features.doctor.api import Finding


def of_zones(nodes: Sequence[NodeRecord]) -> list[Finding]:
    """Nothing for a single node, or a cluster without zones."""
    voters = Counter(node.zone for node in nodes if node.voter)
    if len(nodes) < 2 or not voters or not any(node.zone for node in nodes):
        return []
    zone, count = voters.most_common(1)[0]
    if 2 * count < voters.total():
        return [Finding("zones", "ok", "the quorum survives the loss of any one zone")]
    where = f"are in zone {zone}" if zone else "have no zone"
    text = f"{count} of {voters.total()} voters {where}: if they fail together, there is no quorum"
    step = "run nodes evenly in at least three zones (`zone` in node.toml); the voters follow by themselves"
    return [Finding("zones", "warning", text, step)]
