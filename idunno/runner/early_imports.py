"""The table libraries that a standby imports before it knows that a model's code uses them.

In the first process that code came before them. It may set a variable that they read, or have a
module with the name of one of theirs. The standby could then give other answers, and is refused.
"""

from __future__ import annotations

import os
import sys
from pathlib import Path

from idunno.base.errors import ModelFailed
from idunno.models.kinds import kind
from idunno.runner.load import import_libraries


class EarlyImports:
    """Imports them, as far as they are installed. Raises ModelFailed."""

    def __init__(self) -> None:
        before = set(sys.modules)
        import_libraries(kind("sklearn"))
        self._modules, self._variables = sys.modules.keys() - before, dict(os.environ)

    def check(self, folder: Path) -> None:
        """Call it after the load. Raises ModelFailed if the order may have mattered."""
        own = {path.parent.name if path.stem == "__init__" else path.stem for path in folder.rglob("*.py")}
        if own & self._modules or dict(os.environ) != self._variables:
            raise ModelFailed("the model's code must run before its libraries are imported")
