"""The findings about containers. A node without Podman is at fault only if a model needs it."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence

import msgspec

from idunno.features.doctor.api import Finding


class Trial(msgspec.Struct, frozen=True):
    """What a node found when it tried to start a container."""

    is_off: bool = False
    lacks: str = ""  # why it did not try, with the fix
    fault: str = ""  # why the container did not start, with the fix
    why_no_mount: str | None = None  # of FUSE for a container that starts, with the fix; None: it was not tried

    @property
    def of_start(self) -> Trial:
        return Trial(self.is_off, self.lacks, self.fault)


def of_containers(trials: Mapping[str, Trial], fit: Mapping[str, Sequence[str]]) -> Iterator[Finding]:
    """`trials`: by node. `fit`: for each model with a container, the nodes that may hold it."""
    nodes_by_trial: dict[Trial, list[str]] = {}
    for node, trial in sorted(trials.items()):
        nodes_by_trial.setdefault(trial.of_start, []).append(node)
    failing = {node for node, trial in trials.items() if trial.of_start != Trial()}
    stranded = sorted(model for model, nodes in fit.items() if failing.issuperset(nodes))
    for trial, nodes in nodes_by_trial.items():
        share = f"{len(nodes)} of {len(trials)} nodes"
        if trial == Trial():
            yield Finding("containers", "ok", f"a container starts on {share}")
        elif trial.is_off:
            yield Finding("containers", "ok", f"they are off on {share}")
        elif trial.lacks and not fit:
            yield Finding("containers", "ok", f"no model needs them, and {share} would run none: {trial.lacks}")
        else:
            step = 'fix that, which needs no restart, or set containers = "off" in its node.toml'
            yield from (Finding("containers", "warning", trial.lacks or trial.fault, step, node) for node in nodes)
    for model in stranded:
        step = f"see the other findings, and `idunno models {model}`"
        yield Finding("containers", "problem", f"no node runs the container of {model}", step)
