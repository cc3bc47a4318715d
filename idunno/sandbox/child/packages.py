# Where a sandboxed process finds its modules.
#
# Rule 1: with an environment, the path has the standard library and that environment. So a model
#         does not depend on what else one worker happens to have.
# Rule 2: idunno's own code runs in the same process. It borrows from the node's packages what the
#         environment lacks, and otherwise uses the environment's, such as its numpy.
# Rule 3: tables must be readable for every model. pyarrow does not declare which numpy and pandas
#         it needs, so pip may choose one that fails beside them. The node's then takes its place.
# Rule 4: a lent package can be imported, but no library prefers it to what the model has listed.
from __future__ import annotations

import importlib
import os
import re
import site
import sys
from collections.abc import Iterable, Iterator, Sequence
from importlib.machinery import ModuleSpec, PathFinder
from typing import Any, Final

from idunno.sandbox.child.after_import import after_import
from idunno.sandbox.child.readable import SITES

LENT: Final = {
    "a2wsgi": "a2wsgi",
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
LIBRARIES: Final = ".libraries"
"""The folder of an environment with what pip would install into the lib/ of a virtual one."""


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
    if has_unusable_pyarrow(os.listdir(folder)):
        sys.meta_path.insert(0, _NodeFinder(node_path, ["pyarrow"]))
    site.addsitedir(folder)


def keep_own_defaults(folder: str) -> None:
    """Let the libraries of the environment in `folder` choose as if nothing were lent."""

    def has(module: str) -> bool:
        return PathFinder.find_spec(module, [folder]) is not None

    def adjust(pandas: Any) -> None:
        # Arrow's strings have other rules for case, digits and regular expressions.
        if not has("pyarrow") and getattr(pandas.options.mode, "string_storage", "") == "auto":
            pandas.options.mode.string_storage = "python"
        if not has("pyarrow") and has("fastparquet"):
            pandas.options.io.parquet.engine = "fastparquet"
        if not has("python_calamine") and has("openpyxl"):
            pandas.options.io.excel.xlsx.reader = pandas.options.io.excel.xlsm.reader = "openpyxl"

    if has("pandas"):
        after_import({"pandas": adjust})


def use_gpu_packages(path: Sequence[str]) -> None:
    """These must fit the machine's driver, so no environment replaces them."""
    sys.meta_path.insert(0, _NodeFinder(path, ["onnxruntime", "onnxruntime_ep_webgpu", "pynvml"]))


def use_libraries(folder: str, own: str) -> None:
    """Let the dynamic linker find the environment's shared libraries: sandbox the process first.

    The linker reads LD_LIBRARY_PATH only at the start, when a wheel's libc.so would run outside the
    sandbox. So the variable names a folder in `own`, which has been empty until now."""
    if os.path.isdir(searched := f"{own}/{LIBRARIES}"):
        os.rmdir(searched)
        os.symlink(f"{folder}/{LIBRARIES}", searched)


def has_unusable_pyarrow(names: Iterable[str]) -> bool:
    """`names`: those in the folder of an environment."""
    matches = (re.fullmatch(r"(\w+)-(\d+(\.\d+)*).*\.dist-info", name) for name in names)
    versions = {match[1]: tuple(map(int, match[2].split("."))) for match in matches if match}
    if "pyarrow" not in versions:
        return False
    has_numpy_1, has_old_pandas = versions.get("numpy", (2,)) < (2,), versions.get("pandas", (3,)) < (2, 2, 2)
    if versions["pyarrow"] >= (26,):
        return has_numpy_1 or has_old_pandas
    return versions["pyarrow"] < (16,) and not has_numpy_1


class _NodeFinder:
    def __init__(self, path: Sequence[str], modules: Iterable[str] = LENT) -> None:
        self._path, self._modules = list(path), set(modules)

    def find_spec(self, name: str, path: object = None, target: object = None) -> ModuleSpec | None:
        return PathFinder.find_spec(name, self._path) if name in self._modules else None


class _Lender(_NodeFinder):
    """The last finder that Python tries."""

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
