# Gives a tabular model's Predictor its fast path (docs/concepts/compiled-models.md).
#
# Rule 1: compiling never fails a load. Whatever goes wrong, the library runs the model, and
#         `execution` says why.
from __future__ import annotations

import traceback
import warnings
from collections.abc import Callable, Mapping
from dataclasses import replace
from typing import Any

import numpy as np

from idunno.models import model_toml
from idunno.models.kinds.interface import Predictor, Setup
from idunno.models.signature import COMPILED
from idunno.runner.batching.batched_model import metadata_files
from idunno.runner.predictor.batches import batch_of
from idunno.runner.predictor.signature import signature_for
from idunno.runtimes.common.tables import TablePredictor
from idunno.runtimes.compiled.guard import Arrays, Guard, difference
from idunno.runtimes.compiled.model import CompiledModel, take
from idunno.runtimes.compiled.parts import Unsupported


def accelerate(predictor: Predictor, model: Any, methods: Mapping[str, str], setup: Setup) -> Predictor:
    """`predictor` is complete: it returns what the `methods` of the library's `model` do, by output
    name ("": its only output), in any shape. Raises InvalidArgument for an error in model.toml."""
    signature = setup.signature or signature_for("", predictor, metadata_files(str(setup.folder)))
    if not signature.accelerate:
        return _by_library(predictor, f"{model_toml.NAME} says accelerate = false")
    if setup.signature is None and not setup.prove:
        return _by_library(predictor, "its process died while synthetic rows were run")
    if setup.signature is not None and signature.execution and not signature.execution.startswith(COMPILED):
        return predictor  # as the first worker has decided
    table = predictor if isinstance(predictor, TablePredictor) else TablePredictor(predictor.predict)

    def library(arrays: Arrays) -> Arrays:
        result = predictor.predict(batch_of(predictor.form, signature.inputs, arrays))
        return {name: np.asarray(one) for name, one in (result if isinstance(result, dict) else {"": result}).items()}

    try:
        with warnings.catch_warnings(action="ignore"):  # about the unknown categories of the check
            compiled = CompiledModel(model, methods, signature.inputs, table.categories, table.rounds)
            guard, rows = _checked(compiled, library, setup)
    except Unsupported as error:
        return _by_library(predictor, str(error))
    except Exception as error:  # noqa: BLE001 - rule 1: another release of a library has other attributes
        traceback.print_exception(error)
        return _by_library(predictor, f"compiling it failed with {type(error).__name__}")

    def fast(arrays: Arrays) -> Any:
        outputs = guard(arrays)
        return outputs if outputs is None else outputs.get("", outputs)

    return replace(predictor, fast=fast, execution=f"{COMPILED}: it equals its library on {rows} rows made to test it")


def _checked(compiled: CompiledModel, library: Callable[[Arrays], Arrays], setup: Setup) -> tuple[Guard, int]:
    """Also returns the number of rows in the check. Raises Unsupported."""
    probes = compiled.prepare()
    try:
        expected = library(probes)
    except Exception as error:
        traceback.print_exception(error)
        raise Unsupported(f"the library rejects the rows of the check with {type(error).__name__}") from error
    compiled.shapes = {name: (-1, *one.shape[1:]) for name, one in expected.items()}
    count = len(next(iter(probes.values())))
    for rows in (slice(None), *(slice(at, at + 1) for at in range(4))):
        if why := difference(compiled(take(probes, rows)) or {}, take(expected, rows)):
            raise Unsupported(f"its compiled form failed the check: {why}")
    return Guard(compiled, library, setup.on_mismatch), count


def _by_library(predictor: Predictor, why: str) -> Predictor:
    return replace(predictor, execution=f"by its library: {why}")
