"""Adjusts a module once it is imported, without importing it for a model that never would."""

from __future__ import annotations

import sys
from collections.abc import Callable
from importlib.machinery import ModuleSpec, PathFinder, SourceFileLoader
from types import ModuleType
from typing import Any, TypeAlias

Adjustment: TypeAlias = Callable[[Any], None]


def after_import(name: str, adjust: Adjustment) -> None:
    """Call `adjust` with the module: now if it is imported, else before its importer gets it."""
    if name in sys.modules:
        adjust(sys.modules[name])
    else:
        sys.meta_path.insert(sys.meta_path.index(PathFinder), _Finder(name, adjust))


class _Finder:
    def __init__(self, name: str, adjust: Adjustment) -> None:
        self._name, self._adjust = name, adjust

    def find_spec(self, name: str, path: Any = None, target: ModuleType | None = None) -> ModuleSpec | None:
        spec = PathFinder.find_spec(name, path, target) if name == self._name else None
        if spec is not None and type(spec.loader) is SourceFileLoader:
            spec.loader = _Loader(name, spec.loader.path, self._adjust)
        return spec


class _Loader(SourceFileLoader):
    def __init__(self, name: str, path: str, adjust: Adjustment) -> None:
        super().__init__(name, path)
        self._adjust = adjust

    def exec_module(self, module: ModuleType) -> None:
        super().exec_module(module)
        self._adjust(module)
