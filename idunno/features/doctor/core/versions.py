"""The finding on releases and the state machine version."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Mapping

from idunno.base.text import some_of
from idunno.features.doctor.api import Finding


def of_versions(nodes: Mapping[str, tuple[str, int]], machine_version: int) -> Finding:
    """`nodes`: by name, the release of each, and the newest state machine version that it supports.
    `machine_version`: the cluster's; 0 skips that check."""
    releases = defaultdict[str, list[str]](list)
    for node, (software, _) in nodes.items():
        releases[software].append(node)
    if len(releases) > 1:
        text = "; ".join(f"{release} runs on {some_of(names)}" for release, names in sorted(releases.items()))
        return Finding("versions", "warning", text, "install one release on all machines, and restart them one by one")
    if 0 < machine_version < (known := min(supports for _, supports in nodes.values())):
        text = f"the cluster has state machine version {machine_version}, and new features need {known}"
        return Finding("versions", "warning", text, "run `idunno upgrade`")
    return Finding("versions", "ok", f"idunno {next(iter(releases))}")
