"""What a node has, and what a model version needs of it (decision 69).

`Needs` and `Resources` are stored in the replicated log, so the rules of its records apply.
"""

from __future__ import annotations

import re
from collections.abc import Iterable
from typing import Final

import msgspec

from idunno.base.errors import InvalidArgument
from idunno.models.hosted.devices import Device

NEEDS_SINCE: Final = 7
"""The state machine version that records both."""
CPU: Final = "cpu"
GPU: Final = "gpu"
LABELS_MAX: Final = 32
NO_LABELS: Final = "none"
"""Stands for an empty list on the command line, so it is not a label."""
_WORD: Final = r"[A-Za-z0-9][A-Za-z0-9._/-]{0,62}"


class Resources(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """Empty until the node has reported them."""

    labels: tuple[str, ...] = ()
    cpus: int = 0  # that models may use
    memory_bytes: int = 0
    devices: tuple[Device, ...] = ()


class Needs(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """False if every node will do."""

    labels: tuple[str, ...] = ()
    device: str = CPU

    @property
    def gpu(self) -> bool:
        return self.device == GPU

    def __bool__(self) -> bool:
        return bool(self.labels) or self.gpu

    def __str__(self) -> str:
        parts = ["a GPU"] if self.gpu else []
        if self.labels:
            parts.append(f"the label{'s' * (len(self.labels) > 1)} {', '.join(self.labels)}")
        return " and ".join(parts) or "nothing"

    def unmet(self, resources: Resources, gpu_bytes: int = 0) -> Needs:
        """What the node lacks. `gpu_bytes` must fit into one of its devices."""
        labels = tuple(label for label in self.labels if label not in resources.labels)
        has_gpu = any(device.memory_bytes >= gpu_bytes for device in resources.devices)
        return Needs(labels, CPU if has_gpu else self.device)


ANY_NODE: Final = Needs()
UNREPORTED: Final = Resources()
"""The defaults of records. msgspec omits a field only if it is this very object, and nodes below
NEEDS_SINCE stop at one that it writes."""


class StatedNeeds(msgspec.Struct, frozen=True, omit_defaults=True):
    """What one source says. None and "" leave it to the next source."""

    require: tuple[str, ...] | None = None
    device: str = ""

    @classmethod
    def of(cls, require: str | Iterable[str] | None, device: str) -> StatedNeeds:
        """Raises InvalidArgument."""
        if device not in ("", CPU, GPU):
            raise InvalidArgument(f"the device must be {CPU} or {GPU}, not {str(device)[:40]!r}")
        return cls(None if require is None else checked_labels(require), device)

    def before(self, other: StatedNeeds) -> StatedNeeds:
        return StatedNeeds(other.require if self.require is None else self.require, self.device or other.device)

    def resolved(self, inherited: Needs = ANY_NODE) -> Needs:
        labels = inherited.labels if self.require is None else self.require
        return Needs(labels, self.device or inherited.device) or ANY_NODE


def checked_labels(given: str | Iterable[str]) -> tuple[str, ...]:
    """Sorted, each once. A string may have several, separated by commas. Raises InvalidArgument."""
    if isinstance(given, str):
        given = [label.strip() for label in given.split(",")] if given else []
    if isinstance(given, dict) or not isinstance(given, Iterable):
        raise InvalidArgument('labels are a list of strings, such as ["ssd", "rack=a"]')
    labels = list(given)
    for label in labels:
        if label == NO_LABELS:
            raise InvalidArgument(f"{NO_LABELS} cannot be a label: give an empty list, or `--require none` alone")
        if not isinstance(label, str) or not re.fullmatch(f"{_WORD}(={_WORD})?", label):
            raise InvalidArgument(
                f"{str(label)[:80]!r} is not a label: write a word or KEY=VALUE, such as ssd or rack=a, "
                "each of up to 63 letters, digits and . _ / -"
            )
    if len(labels) > LABELS_MAX:
        raise InvalidArgument(f"there are {len(labels)} labels: give at most {LABELS_MAX}")
    return tuple(sorted(set(labels)))
