"""The signature of a new version of code: what it declares, and what synthetic rows show.

Synthetic rows can check batch invariance only for numeric and text inputs. Without an example, a
model is refused if a bug in its code fails all of them (code_errors.py).
"""

from __future__ import annotations

import io
import time
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any

import numpy as np
from msgspec.structs import replace

from idunno.base.errors import ModelFailed
from idunno.inputs.tables.frames import Frame
from idunno.inputs.tensors.feeds import Group
from idunno.models.batching import Mode, Reason
from idunno.models.hosted.web import WEB
from idunno.models.kinds.interface import Setup
from idunno.models.signature import IMAGE, JSON, Signature, TensorSpec, takes_frame, takes_raw
from idunno.runner.adapters import code_errors
from idunno.runner.adapters.predictor import PredictorModel
from idunno.runner.adapters.signature import ANY_OUTPUT, signature_for
from idunno.runner.batching import synthetic
from idunno.runner.batching.invariance import Check
from idunno.runner.batching.one_call import call_raw
from idunno.runner.interface.model import BatchRejected, CallContext
from idunno.runner.interface.outputs import Columns, as_one, spec_of
from idunno.runner.interface.signature import metadata_files, validate_labels
from idunno.runner.interface.tracebacks import print_traceback
from idunno.runner.signatures.endpoints import with_endpoints
from idunno.runner.signatures.example import example_of
from idunno.runner.signatures.path_words import path_words


def infer_signature(kind: str, model: PredictorModel, setup: Setup) -> Signature:
    """Raises ModelFailed, and InvalidArgument for an error in model.toml."""
    predictor = model.predictor
    signature = replace(
        signature_for(kind, predictor, metadata_files(setup.folder)),
        streams=predictor.stream is not None,
        task=predictor.task,
        stepwise=predictor.stepwise,
        concurrency=predictor.concurrency,
        source=predictor.source or setup.source,
        validated=tuple(predictor.validated),
        route=predictor.route,
        port=predictor.port,
        path_words=path_words(setup.folder) if kind == WEB else (),
        token_limit=predictor.token_limit,
    )
    may_probe = signature.has_container or not setup.has_effects
    signature = with_endpoints(signature, predictor.handlers, setup.watchdog, may_probe=may_probe)
    if signature.is_engine:  # it batches requests itself, and a second one would need its own weights
        signature = replace(signature, processes=signature.processes or 1)
    if setup.has_effects:
        return validate_labels(_with_effects(signature))
    trial = _Trial(model, setup)
    may_try = setup.prove and not predictor.stream_only and not any(one.required for one in predictor.parameters)
    if may_try and not (predictor.outputs and predictor.independent) and not takes_raw(signature):
        signature = trial.check(signature)
    elif not setup.prove and (signature.batching.reason is Reason.UNDECLARED or not signature.batching.is_decided):
        signature = synthetic.after_crash(signature)
    elif not signature.batching.is_decided:
        signature = signature.with_batching(synthetic.without_check(signature))
    if may_try and takes_raw(signature) and predictor.try_empty:
        signature = replace(signature, answers_synthetic=trial.try_empty_row(signature))
    return validate_labels(signature)


def _with_effects(signature: Signature) -> Signature:
    """Decides on batching without a check, which would repeat the rows of jobs, and alter some."""
    policy = signature.batching if signature.batching.is_decided else synthetic.without_check(signature)
    if policy.reason is Reason.UNDECLARED:
        policy = policy.decide(Mode.ALONE, Reason.UNCHECKED)
    elif not policy.is_decided:
        why = "code with a network or volume is not checked; if its rows are independent, set `batch = true` in model.toml"
        policy = policy.decide(Mode.ALONE, Reason.OTHER, why)
    repeats = "it has a network or volume, and a row may run more than once, as after a failure: make what it writes idempotent"
    warnings = [repeats] if signature.kind != WEB or signature.route else []  # else no row has effects
    return replace(signature.with_batching(policy), warnings=(*signature.warnings, *warnings))


@dataclass(frozen=True, slots=True)
class _Trial:
    model: PredictorModel
    setup: Setup

    def check(self, declared: Signature) -> Signature:
        """With the verdict on synthetic rows, and the outputs that they have produced."""
        if all(spec.batch_axis is None for spec in declared.inputs):
            declared = self._with_named_arrays(declared)
        seen: Columns = {}
        failures: list[BatchRejected] = []

        def run(rows: Group) -> list[Any]:
            try:
                columns = self._call(rows, declared)
            except BatchRejected as error:
                failures.append(error)
                raise
            seen.update(columns)
            return [as_one(columns)]

        undeclared = replace(declared, outputs=(ANY_OUTPUT,))
        check = Check(undeclared.outputs, run, time.perf_counter, is_table_code=self.model.is_table_code)
        policy = synthetic.check_synthetic(undeclared, check)
        if not seen:
            self._refuse_bugs(failures, declared)
        if policy.is_untried and any(spec.loose for spec in declared.inputs):
            policy = replace(
                policy, reason=Reason.OTHER, detail="synthetic rows need a shape, and model.toml specifies none"
            )
        fixed = all(None not in spec.row_shape for spec in declared.inputs)
        specs = tuple(spec_of(name or declared.outputs[0].name, column, fixed=fixed) for name, column in seen.items())
        answers = bool(seen) and not policy.is_untried
        found = replace(declared, outputs=specs or declared.outputs, answers_synthetic=answers)
        return synthetic.with_verdict(found, replace(policy, axes=found.batching.axes))

    def _with_named_arrays(self, declared: Signature) -> Signature:
        """For inputs without a batch axis: with an output for each array of a returned dict."""
        for rows in synthetic.sample_rows(declared):
            try:
                arrays = {name: column[0] for name, column in self._call(rows, declared).items()}
            except BatchRejected:  # it may take another form
                continue
            if "" in arrays or not all(isinstance(one, np.ndarray | np.generic) for one in arrays.values()):
                break
            specs = (TensorSpec(name, one.dtype.name, (None,) * one.ndim) for name, one in arrays.items())
            return replace(declared, outputs=tuple(specs))
        return declared

    def try_empty_row(self, signature: Signature) -> bool:
        """Look for bugs by passing an empty row. Returns whether the model answers it."""
        spec = signature.inputs[0]
        failure = self._failure_with(empty_row(signature), signature)
        if failure is None:
            return True
        # The fields of a row may become attributes, as in `itertuples`. Then a row with that field
        # gets further.
        field = failure.__cause__.name if spec.type == JSON and isinstance(failure.__cause__, AttributeError) else None
        if field is None or str(self._failure_with(_group_of({field: 0}, signature), signature)) == str(failure):
            self._refuse_bugs([failure], signature)
        return False

    def _call(self, rows: Group, signature: Signature) -> Columns:
        with self.setup.watchdog():
            return call_raw(self.model, rows, CallContext(signature, signature.batching))

    def _failure_with(self, rows: Group, signature: Signature) -> BatchRejected | None:
        try:
            self._call(rows, signature)
        except BatchRejected as error:
            return error
        return None

    def _refuse_bugs(self, failures: Sequence[BatchRejected], signature: Signature) -> None:
        """`failures`: the errors of all synthetic rows. Raises ModelFailed."""
        causes, folder = [error.__cause__ for error in failures if error.__cause__ is not None], self.setup.folder
        if not causes or example_of(folder) is not None:
            return
        if stopped := next(filter(code_errors.is_sandbox_refusal, causes), None):
            print_traceback(stopped)
            raise ModelFailed(
                f"the sandbox stops it: {code_errors.reason(stopped, folder)} (if real rows avoid that, name a file of "
                "them as `example` in model.toml)"
            ) from stopped
        bug = next((cause for cause in causes if code_errors.is_bug(cause, signature)), None)
        with self.setup.watchdog():
            if bug is None and code_errors.ignores_input(causes[0], self.model.predictor.predict):
                bug = causes[0]
        if bug is not None:
            print_traceback(bug)
            raise ModelFailed(f"its code has a bug: {code_errors.reason(bug, folder)}") from bug


def empty_row(signature: Signature) -> Group:
    """An empty object, an empty file or a grey image, for a model that takes raw rows."""
    spec = signature.inputs[0]
    if spec.type == JSON:
        return _group_of({}, signature)
    return _group_of(_grey_image() if spec.meaning == IMAGE else b"", signature)


def _group_of(row: object, signature: Signature) -> Group:
    rows: Any = np.fromiter([row], object, 1)
    if isinstance(row, dict) and takes_frame(signature):
        rows = Frame({name: np.array([cell]) for name, cell in row.items()}, 1)
    return Group([0], {signature.inputs[0].name: rows}, {})


def _grey_image() -> bytes:
    from PIL import Image

    file = io.BytesIO()
    Image.new("RGB", (224, 224), "grey").save(file, "PNG")
    return file.getvalue()
