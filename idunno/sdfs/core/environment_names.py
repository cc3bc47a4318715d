# The names of models' packages in the store.
#
# Rule 1: the folder of an environment follows from the blocks of requirements.txt and wheels/. So
#         the leader knows which ones are needed without reading a file, and nobody's wheels can get
#         into the environment of a user who has not sent them.
from __future__ import annotations

import hashlib
from collections.abc import Sequence
from typing import Final

from idunno.coordinator.state_machine.schema.names import SYSTEM
from idunno.coordinator.state_machine.schema.records import ModelFile
from idunno.models import requirements

ENVIRONMENTS: Final = f"{SYSTEM}environments/"
WHEEL_LISTS: Final = "lists.json"
"""In the folder of each."""
TRIAL_HTTP: Final = "IDUNNO_TRIAL_HTTP"
"""Not empty if the node of `idunno try` serves HTTP, for a page."""
PACKAGE_CACHE: Final = "IDUNNO_PACKAGE_CACHE"
"""The variable with the folder in which the node of `idunno try` keeps packages beyond its end."""


def is_wheel(path: str) -> bool:
    """Whether the file of a model is one of the packages that it brings."""
    return path.startswith(requirements.WHEELS) and path.endswith(".whl")


def environment_folder(files: Sequence[ModelFile]) -> str:
    """The folder in the store for a model with these files."""
    named = sorted(
        f"{file.path} {' '.join(block.block for block in file.blocks)}"
        for file in files
        if file.path == requirements.NAME or is_wheel(file.path)
    )
    digest = hashlib.sha256("\0".join(named).encode()).hexdigest()
    return f"{ENVIRONMENTS}{digest[:40]}/"
