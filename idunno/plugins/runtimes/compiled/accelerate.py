# Gives a tabular model's Predictor its fast path (docs/concepts/compiled-models.md).
#
# Rule 1: compiling never fails a load. Whatever goes wrong, the library runs the model, and
#         `execution` says why.
from __future__ import annotations

import sys
import threading
import traceback
import warnings
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import replace
from typing import Any, Final

import numpy as np

from idunno.plugins.runtimes.compiled import hooks
from idunno.plugins.runtimes.compiled.faster import Faster, Path
from idunno.plugins.runtimes.compiled.guard import Arrays, Guard, difference, have_same_bits
from idunno.plugins.runtimes.compiled.inputs import Inputs, Layout, Types
from idunno.plugins.runtimes.compiled.model import CompiledModel, steps_to_compile, take
from idunno.plugins.runtimes.compiled.parts import Unsupported
from idunno.plugins.runtimes.compiled.race import Stopwatch
from idunno.plugins.runtimes.interface import COMPILED, Predictor, Setup, TensorSpec, model_toml
from idunno.plugins.runtimes.interface.compiling import declared_signature, library
from idunno.plugins.runtimes.interface.loading import batch_of
from idunno.plugins.runtimes.tabular.predictor import TablePredictor
from idunno.plugins.runtimes.trees.ensemble import UnusableTrees

FORMS_MAX: Final = 3
"""Each holds a copy of the trees."""
WITHOUT_KERNEL: Final = "by its library, on workers like the first that loaded it"
_COMPILING: Final = threading.RLock()
"""Warning filters are global: two threads that restore them in turn would leave the wrong ones."""


def accelerate(predictor: Predictor, model: Any, methods: Mapping[str, str], setup: Setup) -> Predictor:
    """`predictor` is complete: it returns what the `methods` of the library's `model` do, by output
    name ("": its only output), in any shape. Raises InvalidArgument for an error in model.toml."""
    signature = setup.signature or declared_signature(predictor, setup.folder)
    if not signature.accelerate:
        return _by_library(predictor, f"{model_toml.NAME} says accelerate = false")
    if setup.signature is None and not setup.prove:
        return _by_library(predictor, "its process died while synthetic rows were run")
    if (
        setup.signature is not None
        and signature.execution
        and not signature.execution.startswith((COMPILED, WITHOUT_KERNEL))
    ):
        return predictor  # as the first worker has decided
    try:
        with _compiling():
            forms = _Forms(predictor, steps_to_compile(model), methods, signature.inputs, setup.on_mismatch)
        execution = forms.add(forms.layout.usual_types)
    except library.Missing as error:
        return replace(predictor, execution=f"{WITHOUT_KERNEL}: {error}")
    except Unsupported as error:
        return _by_library(predictor, str(error))
    return replace(predictor, fast=forms, execution=execution)


class _Forms:
    """A compiled form for each combination of column types that callers send: float32 rounds
    differently. Raises Unsupported."""

    def __init__(
        self,
        predictor: Predictor,
        steps: Sequence[Any],
        methods: Mapping[str, str],
        specs: Sequence[TensorSpec],
        on_mismatch: Callable[[], None],
    ) -> None:
        self._predictor, self._steps, self._methods, self._specs = predictor, steps, methods, specs
        self._on_mismatch = on_mismatch
        table = predictor if isinstance(predictor, TablePredictor) else None
        self._boosters = {} if table is None else table.boosters
        self._offset = None if table is None else table.offset
        self.layout = Layout(specs, None if table is None else table.restore)
        self._paths: dict[Types | None, Path | None] = {None: None}

    def __call__(self, arrays: Arrays) -> Any:
        types = self.layout.types_of(arrays[self.layout.input])
        if types not in self._paths and len(self._paths) <= FORMS_MAX:
            self._try_adding(types)
        path = self._paths.get(types)
        outputs = None if path is None else path(arrays)
        return outputs if outputs is None else outputs.get("", outputs)

    def _try_adding(self, types: Types | None) -> None:
        with _COMPILING:
            if types is None or types in self._paths:  # another thread was first
                return
            try:
                self.add(types)
            except Unsupported as error:
                print(f"the library gets rows of {', '.join(sorted(set(map(str, types))))}: {error}", file=sys.stderr)  # noqa: T201
                self._paths[types] = None

    def add(self, types: Types) -> str:
        """Compile and check. Returns the signature's `execution`. Raises Unsupported and
        library.Missing."""
        with _compiling():
            compiled = CompiledModel(
                self._steps, self._methods, Inputs(self.layout, types), self._boosters, self._offset
            )
            probes, stopwatch = compiled.probes(), Stopwatch()
            try:
                expected = self._expected(probes)
            except Exception as error:
                traceback.print_exception(error)
                raise Unsupported(f"the library rejects the rows of the check with {type(error).__name__}") from error
            compiled.shapes = {name: (-1, *one.shape[1:]) for name, one in expected.items()}
            library_s = stopwatch.lap_s()
            found = compiled(probes) or {}
            speedup = library_s / stopwatch.lap_s()
            _require_equal(found, expected)
            for row in (slice(at, at + 1) for at in range(4)):
                _require_equal(compiled(take(probes, row)) or {}, take(expected, row))
        guard = Guard(compiled, self._expected, self._on_difference)
        self._paths[types] = Faster(guard, self._library, speedup) if have_same_bits(found, expected) else guard
        how = f"{COMPILED}, on the tree kernel" if compiled.has_trees else COMPILED
        return f"{how}: it equals its library on {len(probes[self.layout.input])} rows made to test it"

    def _on_difference(self) -> None:
        hooks.accelerator = None  # its forms may have the same fault
        self._on_mismatch()

    def _expected(self, arrays: Arrays) -> Arrays:
        with hooks.bypassed():
            return self._library(arrays)

    def _library(self, arrays: Arrays) -> Arrays:
        result = hooks.unaccelerated(self._predictor.predict, batch_of(self._predictor.form, self._specs, arrays))
        return {name: np.asarray(one) for name, one in (result if isinstance(result, dict) else {"": result}).items()}


def _require_equal(found: Arrays, expected: Arrays) -> None:
    if why := difference(found, expected):
        raise Unsupported(f"its compiled form failed the check: {why}")


@contextmanager
def _compiling() -> Iterator[None]:
    """Raises only Unsupported and Missing: another release of a library has other attributes."""
    try:
        with _COMPILING, hooks.bypassed(), warnings.catch_warnings(action="ignore"):  # about unknown categories
            yield
    except (Unsupported, library.Missing):
        raise
    except UnusableTrees as error:
        raise Unsupported(str(error)) from error
    except Exception as error:
        traceback.print_exception(error)
        raise Unsupported(f"compiling it failed with {type(error).__name__}") from error


def _by_library(predictor: Predictor, why: str) -> Predictor:
    return replace(predictor, execution=f"by its library: {why}")
