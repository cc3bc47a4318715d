"""Patches modules once they are imported, without importing any for a model that never would.

An image's Python 3.7 may run this too (sandbox/migrations/, fetching/container_receipts.py)."""

from __future__ import annotations

import sys
from collections.abc import Callable, Mapping
from importlib.machinery import ModuleSpec, PathFinder, SourceFileLoader
from types import ModuleType
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from typing import Final, TypeAlias

Patch: TypeAlias = "Callable[[Any], None]"
Patches: TypeAlias = "Mapping[str, Patch]"
"""By the names of modules. "a.*" stands for the top-level package a, and all its modules."""

_HIDDEN_FILE: Final = "<frozen importlib._bootstrap: a wrapper of idunno's>"
_patches: Final[dict[str, list[Patch]]] = {}


def after_import(patches: Patches) -> None:
    """Call each patch with its module: now if it is imported, else before its importer gets it."""
    if _FINDER not in sys.meta_path:
        sys.meta_path.insert(sys.meta_path.index(PathFinder), _FINDER)
    for name, patch in patches.items():
        if patch not in _patches.setdefault(name, []):
            _patches[name].append(patch)
        for module in _imported(name):
            patch(module)


def hidden(wrapper: Callable[..., Any]) -> Callable[..., Any]:
    """Give a function a file name that `warnings` and `logging` skip to find a caller."""
    if hasattr(wrapper.__code__, "replace"):  # Python 3.7 lacks it
        wrapper.__code__ = wrapper.__code__.replace(co_filename=_HIDDEN_FILE)
    return wrapper


def _imported(name: str) -> list[ModuleType]:
    names = [one for one in list(sys.modules) if _pattern_of(one) == name] if name.endswith(".*") else [name]
    return [module for module in map(sys.modules.get, names) if module is not None]


def _pattern_of(name: str) -> str:
    return name.partition(".")[0] + ".*"


def _patches_of(name: str) -> list[Patch]:
    return _patches.get(name, []) + _patches.get(_pattern_of(name), [])


class _Finder:
    def find_spec(self, name: str, path: Any = None, target: ModuleType | None = None) -> ModuleSpec | None:
        spec = PathFinder.find_spec(name, path, target) if _patches_of(name) else None
        if spec is not None and type(spec.loader) is SourceFileLoader:
            spec.loader = _Loader(name, spec.loader.path)
        return spec


class _Loader(SourceFileLoader):
    @hidden
    def exec_module(self, module: ModuleType) -> None:
        super().exec_module(module)
        for patch in _patches_of(self.name):
            patch(module)


_FINDER: Final = _Finder()
