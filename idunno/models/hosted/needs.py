"""What a node has, and what a model version needs of it (decision 69).

`Needs` and `Resources` are stored in the replicated log, so the rules of its records apply.
"""

from __future__ import annotations

import re
from collections.abc import Iterable
from typing import Final, TypeVar

import msgspec

from idunno.base.errors import InvalidArgument
from idunno.models.hosted.devices import CARDS_MAX, CUDA, Device
from idunno.models.hosted.sizes import exact_size, size_in

NEEDS_SINCE: Final = 7
"""The state machine version that records both."""
CPU: Final = "cpu"
GPU: Final = "gpu"
LABELS_MAX: Final = 32
NO_LABELS: Final = "none"
"""Stands for an empty list on the command line, so it is not a label."""
_WORD: Final = r"[A-Za-z0-9][A-Za-z0-9._/-]{0,62}"

CONTAINERS_FOR: Final = ("admins", "all", "off")
"""The values of `containers` in node.toml."""
REASON_CHARACTERS_MAX: Final = 1_000
SHARE_MIN: Final = 10**8
"""Less than a driver's context needs, so a number without its unit is refused."""
SHARE_MAX: Final = 10**13

T = TypeVar("T")


def _always_written(default: T) -> T:
    """A default that msgspec does not omit. Release 0.5.0 writes these fields, and all nodes must
    encode the same state as the same bytes."""
    return msgspec.field(default_factory=lambda: default)


class ContainerSupport(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """Whether a node runs containers, and whose."""

    is_for: str  # one of CONTAINERS_FOR
    architecture: str  # as images name it
    why_not: str = ""  # why it can run none, with the fix

    def refusal(self, architecture: str, *, is_admins: bool, allowable: str = "") -> str:
        """Why the node does not run such an image; "" if it does. `allowable`: its deployment, if
        `--allow-images` would cover it."""
        if self.is_for == "off":
            return 'its node.toml sets containers = "off"; change that, and restart the node'
        if self.why_not:
            return self.why_not
        if self.is_for == "admins" and not is_admins:
            allow = f"`idunno config {allowable} --allow-images` or " if allowable else ""
            return (
                f"it runs only images that an admin has deployed directly; let one run {allow}`idunno deploy`, "
                'or, to run the images of every user, set containers = "all" in its node.toml and restart it'
            )
        if architecture != self.architecture:
            return f"it runs images for {self.architecture}; build or pull one for linux/{self.architecture}"
        return ""


class Resources(msgspec.Struct, frozen=True, forbid_unknown_fields=True, omit_defaults=True):
    """Empty until the node has reported them."""

    labels: tuple[str, ...] = _always_written(())
    cpus: int = _always_written(0)  # that models may use
    memory_bytes: int = _always_written(0)
    devices: tuple[Device, ...] = _always_written(())
    containers: ContainerSupport | None = None  # from state machine version 9 on


class Needs(msgspec.Struct, frozen=True, forbid_unknown_fields=True, omit_defaults=True):
    """False if every node will do."""

    labels: tuple[str, ...] = _always_written(())
    device: str = _always_written(CPU)
    container: str = ""  # its image's architecture; "": it has none. From state machine version 9 on
    # Only a container on GPUs has these two, from state machine version 10 on.
    gpus: int = 0  # the cards of one machine that each replica reserves
    gpu_memory: int = 0  # the bytes that it reserves of each; 0: all

    @property
    def gpu(self) -> bool:
        return self.device == GPU

    @property
    def gpu_text(self) -> str:
        if self.gpus > 1:
            each = f"{exact_size(self.gpu_memory)} of each of " if self.gpu_memory else ""
            return f"{each}{self.gpus} GPUs of one machine"
        return f"{exact_size(self.gpu_memory)} of a GPU" if self.gpu_memory else "a GPU"

    def __bool__(self) -> bool:
        return bool(self.labels) or self.gpu or bool(self.container)

    def __str__(self) -> str:
        parts = [self.gpu_text] if self.gpu else []
        if self.container:
            parts.append(f"containers for {self.container}")
        if self.labels:
            parts.append(f"the label{'s' * (len(self.labels) > 1)} {', '.join(self.labels)}")
        return " and ".join(parts) or "nothing"

    def unmet(self, resources: Resources, gpu_bytes: int = 0) -> Needs:
        """The labels and the GPUs that the node lacks. `gpu_bytes` must fit into one device."""
        labels = tuple(label for label in self.labels if label not in resources.labels)
        if self.gpus:
            has_gpu = len(self.suitable_cards(resources)) >= self.gpus
        else:
            has_gpu = any(device.memory_bytes >= gpu_bytes for device in resources.devices)
        return Needs(labels, CPU if has_gpu else self.device)

    def suitable_cards(self, resources: Resources) -> list[Device]:
        """Those that its container could reserve on an empty node."""
        return [one for one in resources.devices if one.backend == CUDA and one.memory_bytes >= self.gpu_memory]


ANY_NODE: Final = Needs()
UNREPORTED: Final = Resources()
"""The defaults of records. msgspec omits a field only if it is this very object, and nodes below
NEEDS_SINCE stop at one that it writes."""


class StatedNeeds(msgspec.Struct, frozen=True, omit_defaults=True):
    """What one source says. None and "" leave it to the next source."""

    require: tuple[str, ...] | None = None
    device: str = ""
    container: str = ""  # as in Needs; it is never inherited
    gpus: int = 0  # these two as in Needs; they come from the source that states the device
    gpu_memory: int = 0

    @classmethod
    def of(
        cls,
        require: str | Iterable[str] | None,
        device: str,
        container: str = "",
        gpus: int = 0,
        gpu_memory: int | str = 0,
    ) -> StatedNeeds:
        """Raises InvalidArgument."""
        if device not in ("", CPU, GPU):
            raise InvalidArgument(f"the device must be {CPU} or {GPU}, not {str(device)[:40]!r}")
        if container and not re.fullmatch(_WORD, container):
            raise InvalidArgument(f"{container[:40]!r} is not an architecture: use an image for amd64 or arm64")
        if not isinstance(gpus, int) or not 0 <= gpus <= CARDS_MAX:
            raise InvalidArgument(f"{str(gpus)[:40]} is no number of GPUs: give 1 to {CARDS_MAX}")
        share = _share_bytes(gpu_memory)
        if (gpus or share) and device == CPU:
            raise InvalidArgument("`--gpus` and `--gpu-memory` reserve GPUs: omit them, or `--device cpu`")
        labels = None if require is None else checked_labels(require)
        return cls(labels, GPU if gpus or share else device, container, gpus, share)

    def checked(self) -> StatedNeeds:
        """For one from another process. Raises InvalidArgument."""
        return self.of(self.require, self.device, self.container, self.gpus, self.gpu_memory)

    def check_reservable(self) -> None:
        """Call this once `container` is known. Raises InvalidArgument."""
        if (self.gpus or self.gpu_memory) and not self.container:
            raise InvalidArgument(
                "`--gpus` and `--gpu-memory` are for a container: add `--container`, or use `--device gpu` alone"
            )

    def before(self, other: StatedNeeds) -> StatedNeeds:
        require = other.require if self.require is None else self.require
        source = self if self.device else other
        return StatedNeeds(require, source.device, self.container or other.container, source.gpus, source.gpu_memory)

    def resolved(self, inherited: Needs = ANY_NODE) -> Needs:
        labels = inherited.labels if self.require is None else self.require
        if not self.container:
            return Needs(labels, self.device or inherited.device) or ANY_NODE
        if not self.device and inherited.gpus:
            return Needs(labels, GPU, self.container, inherited.gpus, inherited.gpu_memory)
        if self.device == GPU:
            return Needs(labels, GPU, self.container, self.gpus or 1, self.gpu_memory)
        return Needs(labels, CPU, self.container)


def _share_bytes(size: int | str) -> int:
    """Raises InvalidArgument."""
    if size in (0, ""):
        return 0
    count = size if not isinstance(size, str) else int(size) if re.fullmatch("[0-9]{1,14}", size) else size_in(size)
    if not isinstance(count, int) or not SHARE_MIN <= count <= SHARE_MAX:
        raise InvalidArgument(f"{str(size)[:40]!r} is no amount of GPU memory: write a size such as 8GB or 512MiB")
    return count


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
