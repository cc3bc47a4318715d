"""Patches modules as soon as they are imported, before an app can bind their names."""

from __future__ import annotations

import sys
from collections.abc import Callable, Mapping
from importlib.machinery import ModuleSpec, PathFinder, SourceFileLoader
from types import ModuleType
from typing import Any, TypeAlias

Patches: TypeAlias = Mapping[str, Callable[[Any], None]]


def patch_modules(patches: Patches) -> None:
    """It imports none: an app may set variables first, and needs few of them."""
    sys.meta_path.insert(0, _Finder(patches))
    for name in patches.keys() & sys.modules.keys():
        patches[name](sys.modules[name])


class _Finder:
    def __init__(self, patches: Patches) -> None:
        self._patches = patches

    def find_spec(self, name: str, path: Any = None, target: ModuleType | None = None) -> ModuleSpec | None:
        spec = PathFinder.find_spec(name, path, target) if name in self._patches else None
        if spec is not None and type(spec.loader) is SourceFileLoader:
            spec.loader = _Loader(name, spec.loader.path, self._patches[name])
        return spec


class _Loader(SourceFileLoader):
    def __init__(self, name: str, path: str, patch: Callable[[Any], None]) -> None:
        super().__init__(name, path)
        self._patch = patch

    def exec_module(self, module: ModuleType) -> None:
        super().exec_module(module)
        self._patch(module)
