"""Stores the bytecode of idunno's own code before a process is sandboxed, and so could not."""

from __future__ import annotations

import os
import sys
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from importlib.machinery import ModuleSpec, PathFinder, SourceFileLoader
from importlib.util import cache_from_source
from types import CodeType
from typing import Final

ONLY_SANDBOXED: Final = (
    *("inputs", "ipc", "runner", "runtimes", "plugins/runtimes", "sandbox/migrations"),
    *("features/refusals/runner", "features/training/runner", "worker/environments"),
)
"""The code that the node does not import, and so does not compile."""
OF_MODELS: Final = (
    *("base", "formats", "inputs", "ipc", "jobs", "models", "runner", "runtimes", "sandbox/child"),
    *("plugins/__init__.py", "plugins/runtimes", "sandbox/migrations"),
    *("features/drift/runner.py", "features/secrets/runner.py", "features/replay/runner.py", "features/replay/core.py"),
    *("features/gpus/runner/sessions.py", "features/refusals/runner", "features/training/runner"),
    *("features/batches/core/lines.py", "scheduler/api/replay.py"),
)
"""What a model's process imports at its start, or for requests and jobs."""


def store(package: str, cache: str) -> None:
    """`package`: the folder of idunno's code. `cache`: the folder for the bytecode of another
    Python than the node's, since the package may be read-only; "": this is the node's."""
    if cache:
        sys.meta_path.insert(0, _CachedFinder(cache))
    with _cached_in(cache):
        paths = (os.path.join(package, name) for name in (OF_MODELS if cache else ONLY_SANDBOXED))
        stale = [one for path in paths if cache or os.access(path, os.W_OK) for one in _stale_sources(path)]
    if stale:
        import compileall

        with _cached_in(cache):
            for source in stale:
                compileall.compile_file(source, quiet=2)  # on a full disk, each process compiles for itself


def _stale_sources(path: str) -> Iterator[str]:
    """compileall takes several times as long to see that all is current."""
    below = (f"{parent}/{name}" for parent, _, names in os.walk(path) for name in names if name.endswith(".py"))
    for source in [path] if path.endswith(".py") else below:
        try:
            with open(cache_from_source(source), "rb", 0) as bytecode:
                is_current = int.from_bytes(bytecode.read(12)[8:], "little") == int(os.stat(source).st_mtime)  # PEP 552
        except OSError:
            is_current = False
        if not is_current:
            yield source


@contextmanager
def _cached_in(cache: str) -> Iterator[None]:
    """Python has only one such setting, which must not hide the bytecode of other packages."""
    sys.pycache_prefix = cache or None
    try:
        yield
    finally:
        sys.pycache_prefix = None


class _CachedLoader(SourceFileLoader):
    cache = ""

    def get_code(self, fullname: str) -> CodeType | None:
        with _cached_in(self.cache):
            return super().get_code(fullname)


class _CachedFinder:
    def __init__(self, cache: str) -> None:
        self._cache = cache

    def find_spec(self, name: str, path: Sequence[str] | None = None, target: object = None) -> ModuleSpec | None:
        spec = PathFinder.find_spec(name, path) if name.startswith("idunno.") else None
        if spec is not None and spec.origin is not None:
            spec.loader = loader = _CachedLoader(name, spec.origin)
            loader.cache = self._cache
        return spec
