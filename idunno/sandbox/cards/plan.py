"""What a container's supervisor gets to know of its GPUs.

Podman gets a CDI file of ours. It may be too old for NVIDIA's, and the enclosure hides /run, where
that file and the driver's sockets are.
"""

from __future__ import annotations

import json
import os
from collections.abc import Mapping, Sequence
from typing import Any, Final, NamedTuple, TypeAlias

CDI_FILE: Final = "/run/cdi/idunno.json"
"""In the enclosure."""
_KIND: Final = "idunno.local/gpu"
_NAME: Final = "own"
_VERSION: Final = "0.5.0"
"""The newest that Podman 4.3 reads."""
DEVICE_OPTION: Final = f"--device={_KIND}={_NAME}"

Edits: TypeAlias = Mapping[str, Sequence[Any]]
"""The `containerEdits` of a CDI file."""


class CardPlan(NamedTuple):
    """The GPUs of one container."""

    edits: Edits
    files: Sequence[str]  # the device file of each card
    held: Sequence[int] = ()  # descriptors that must stay open until its last process has ended

    @property
    def cdi_text(self) -> str:
        devices = [{"name": _NAME, "containerEdits": self.edits}]
        return json.dumps({"cdiVersion": _VERSION, "kind": _KIND, "devices": devices})

    @property
    def sources(self) -> set[str]:
        """The machine's files that are mounted."""
        return {os.path.realpath(mount["hostPath"]) for mount in self.edits["mounts"]}
