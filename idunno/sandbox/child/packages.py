# Where a sandboxed process finds its modules.
#
# Rule 1: with an environment, the path has the standard library and that environment. So a model
#         does not depend on what else one worker happens to have.
# Rule 2: idunno's own code runs in the same process. It borrows from the node's packages what the
#         environment lacks, and otherwise uses the environment's, such as its numpy.
from __future__ import annotations

import importlib
import os
import site
import sys
from collections.abc import Iterator, Sequence
from importlib.machinery import ModuleSpec, PathFinder
from typing import Any, Final

from idunno.sandbox.child.readable import SITES

LENT: Final = {
    "numpy": "numpy",
    "PIL": "pillow",
    "onnxruntime": "onnxruntime",
    "packaging": "packaging",
    "pillow_heif": "pillow_heif",
    "_pillow_heif": "pillow_heif",
    "pyarrow": "pyarrow",
    "python_calamine": "python_calamine",
    "typing_extensions": "typing_extensions",
}
"""Modules, and the distributions that they belong to."""
PLUG_INS: Final = "idunno.kinds"
"""Distributions with such entry points are lent, too."""


def use_node_packages(path: Sequence[str]) -> None:
    sys.path[:] = path
    for entry in path:
        if os.path.basename(entry) in SITES:
            site.addsitedir(entry)  # some editable installs are found only through a .pth file


def import_from_node(module: str, path: Sequence[str]) -> None:
    """Import the node's module, but let the environment override its dependencies."""
    before = set(sys.modules)
    sys.path[:] = path
    importlib.import_module(module)
    for name in LENT.keys() & sys.modules.keys() - before:
        del sys.modules[name]


def use_environment(folder: str, standard: Sequence[str], node_path: Sequence[str]) -> None:
    """This runs the .pth files of the environment: sandbox the process first."""
    sys.path[:] = standard
    sys.meta_path.append(_Lender(node_path))
    site.addsitedir(folder)


class _Lender:
    """The last finder that Python tries."""

    def __init__(self, path: Sequence[str]) -> None:
        self._path, self._modules = list(path), set(LENT)

    def find_spec(self, name: str, path: object = None, target: object = None) -> ModuleSpec | None:
        return PathFinder.find_spec(name, self._path) if name in self._modules else None

    def find_distributions(self, context: Any) -> Iterator[Any]:
        """For `importlib.metadata`: libraries look up each other's versions, and idunno its
        plug-ins."""
        if context.name is not None and context.name.lower().replace("-", "_") not in LENT.values():
            return
        # Not PathFinder's: the package importlib_metadata, which MLflow imports, deletes that one.
        from importlib.metadata import DistributionFinder, MetadataPathFinder

        asked = DistributionFinder.Context(name=context.name, path=self._path)
        for found in MetadataPathFinder.find_distributions(asked):
            modules = {point.module.partition(".")[0] for point in found.entry_points.select(group=PLUG_INS)}
            self._modules |= modules
            if modules or context.name is not None:
                yield found
