# Where a sandboxed process finds its modules.
#
# Rule 1: with an environment, the path has the standard library and that environment. So a model
#         does not depend on what else one worker happens to have.
# Rule 2: idunno's own code runs in the same process. It borrows what the environment lacks, from
#         the node's packages or those for its Python, and otherwise uses the environment's.
# Rule 3: tables must be readable for every model. pyarrow does not declare which numpy and pandas
#         it needs, so pip may choose one that fails beside them. The lent one then takes its place.
# Rule 4: a lent package can be imported, but no library prefers it to what the model has listed.
from __future__ import annotations

import importlib
import os
import re
import site
import sys
from collections.abc import Iterable, Iterator, Mapping, Sequence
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


def import_lent(module: str, path: Sequence[str]) -> None:
    """Import the module from `path`, but let the environment override its dependencies."""
    before = set(sys.modules)
    sys.path[:] = path
    importlib.import_module(module)
    for name in LENT.keys() & sys.modules.keys() - before:
        del sys.modules[name]


def use_environment(folder: str, standard: Sequence[str], node_path: Sequence[str], lent: str = "") -> None:
    """`lent`: as in Environment. This runs the .pth files of `folder`: sandbox the process
    first."""
    sys.path[:] = standard
    lent_path = [lent] if lent else node_path
    sys.meta_path.append(_Lender(lent_path, node_path))
    matches = (re.fullmatch(r"(\w+)-(.+)\.dist-info", name) for name in os.listdir(folder))
    if has_unusable_pyarrow({match[1]: match[2] for match in matches if match}):
        sys.meta_path.insert(0, _PathFinder(lent_path, ["pyarrow"]))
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
    sys.meta_path.insert(0, _PathFinder(path, ["onnxruntime", "onnxruntime_ep_webgpu", "pynvml"]))


def use_libraries(folder: str, own: str) -> None:
    """Let the dynamic linker find the environment's shared libraries: sandbox the process first.

    The linker reads LD_LIBRARY_PATH only at the start, when a wheel's libc.so would run outside the
    sandbox. So the variable names a folder in `own`, which has been empty until now."""
    if os.path.isdir(searched := f"{own}/{LIBRARIES}"):
        os.rmdir(searched)
        os.symlink(f"{folder}/{LIBRARIES}", searched)


def has_unusable_pyarrow(versions: Mapping[str, str]) -> bool:
    """`versions`: of the packages in an environment."""
    if "pyarrow" not in versions:
        return False
    if _numbers(versions["pyarrow"]) >= (26,):
        return needs_old_pyarrow(versions)
    return _numbers(versions["pyarrow"]) < (16,) and _numbers(versions.get("numpy", "2")) >= (2,)


def needs_old_pyarrow(versions: Mapping[str, str]) -> bool:
    """Whether releases from 26 on fail beside these packages."""
    return _numbers(versions.get("numpy", "2")) < (2,) or _numbers(versions.get("pandas", "3")) < (2, 2, 2)


def _numbers(version: str) -> tuple[int, ...]:
    return tuple(map(int, re.findall(r"\d+", version)))


class _PathFinder:
    def __init__(self, path: Sequence[str], modules: Iterable[str]) -> None:
        self._paths = dict.fromkeys(modules, path)

    def find_spec(self, name: str, path: object = None, target: object = None) -> ModuleSpec | None:
        return PathFinder.find_spec(name, self._paths[name]) if name in self._paths else None


class _Lender(_PathFinder):
    """The last finder that Python tries. Plug-ins come from the node under every Python."""

    def __init__(self, lent_path: Sequence[str], node_path: Sequence[str]) -> None:
        super().__init__(lent_path, LENT)
        self._lent_path, self._node_path = list(lent_path), list(node_path)

    def find_distributions(self, context: Any) -> Iterator[Any]:
        """For `importlib.metadata`: libraries look up each other's versions, and idunno its
        plug-ins."""
        if context.name is not None and context.name.lower().replace("-", "_") not in LENT.values():
            return
        # Not PathFinder's: the package importlib_metadata, which MLflow imports, deletes that one.
        from importlib.metadata import DistributionFinder, MetadataPathFinder

        path = self._node_path if context.name is None else self._lent_path
        for found in MetadataPathFinder.find_distributions(DistributionFinder.Context(name=context.name, path=path)):
            modules = {point.module.partition(".")[0] for point in found.entry_points.select(group=PLUG_INS)}
            self._paths |= dict.fromkeys(modules, path)
            if modules or context.name is not None:
                yield found
