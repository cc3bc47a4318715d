"""Patches modules once they are imported, without importing any for a model that never would.

An image's Python 3.8 may run this too (client/fetching/container_receipts.py)."""

from __future__ import annotations

import sys
from collections.abc import Callable, Mapping
from importlib.machinery import ModuleSpec, PathFinder, SourceFileLoader
from types import ModuleType
from typing import TYPE_CHECKING, Any, Final

if TYPE_CHECKING:
    from typing import TypeAlias

Patch: TypeAlias = "Callable[[Any], None]"
Patches: TypeAlias = "Mapping[str, Patch]"
"""By the names of modules."""

_patches: Final[dict[str, list[Patch]]] = {}


def after_import(patches: Patches) -> None:
    """Call each patch with its module: now if it is imported, else before its importer gets it."""
    if _FINDER not in sys.meta_path:
        sys.meta_path.insert(sys.meta_path.index(PathFinder), _FINDER)
    for name, patch in patches.items():
        _patches.setdefault(name, []).append(patch)
        if name in sys.modules:
            patch(sys.modules[name])


class _Finder:
    def find_spec(self, name: str, path: Any = None, target: ModuleType | None = None) -> ModuleSpec | None:
        spec = PathFinder.find_spec(name, path, target) if name in _patches else None
        if spec is not None and type(spec.loader) is SourceFileLoader:
            spec.loader = _Loader(name, spec.loader.path)
        return spec


class _Loader(SourceFileLoader):
    def exec_module(self, module: ModuleType) -> None:
        super().exec_module(module)
        for patch in _patches[self.name]:
            patch(module)


_FINDER: Final = _Finder()
