"""Loads a model of any kind, in any process: it needs no node, pipe or sandbox."""

from __future__ import annotations

import os
import sys
from collections.abc import Callable, Iterator, Mapping
from contextlib import AbstractContextManager, contextmanager, nullcontext
from importlib import import_module
from importlib.util import find_spec
from pathlib import Path
from typing import Any, TypeAlias

from msgspec.structs import replace

from idunno.base.errors import IdunnoError, ModelFailed
from idunno.base.malloc import give_back_free_memory
from idunno.models.findings import Gain, as_json
from idunno.models.hosted.execution import ModelPart
from idunno.models.hosted.link_advice import Advice
from idunno.models.hosted.web import WEB
from idunno.models.kinds import entry_of, import_object, kind, models_in_use, settings_of
from idunno.models.kinds.interface import Kind, Predictor, Setup
from idunno.models.kinds.launch import Start
from idunno.models.kinds.run_files import RunFiles
from idunno.models.kinds.usage import files_below
from idunno.models.signature import Signature
from idunno.models.timeouts import app_timeout_s
from idunno.plugins.runtimes import registry
from idunno.runner import old_pickles, relaxed
from idunno.runner.adapters.code_errors import reason
from idunno.runner.adapters.plugin import PluginModel
from idunno.runner.adapters.predictor import PredictorModel
from idunno.runner.batching.batched_model import BatchedModel
from idunno.runner.interface.causes import report_cause, report_exception
from idunno.runner.interface.model import Model, SelfDescribing
from idunno.runner.interface.tracebacks import print_traceback
from idunno.runner.signatures.example import example_of, with_example, with_names
from idunno.runner.signatures.inferred import infer_signature
from idunno.runner.signatures.releases import ReleaseWatch, refuse_pickles
from idunno.sandbox.child.after_import import after_import

OnParts: TypeAlias = Callable[[list[ModelPart]], None]


def load_model(
    runtime: str,
    folder: str,
    threads: int,
    signature: Signature | None = None,
    *,
    prove: bool = True,
    watchdog: Callable[[], AbstractContextManager[None]] = nullcontext,
    on_mismatch: Callable[[], None] = lambda: None,
    to_gpu: Callable[..., Any] | None = None,
    has_effects: bool = False,
    on_parts: OnParts | None = None,
    hosts: tuple[str, ...] = (),
    health: str = "",
    variables: Mapping[str, str] | None = None,
    migrates: bool = True,
    needs_saved_releases: bool = False,
) -> BatchedModel:
    """`signature`: the stored one; None builds it. `on_parts`: only in a model's own process, where
    the libraries' classes may be patched. `needs_saved_releases`: a first load refuses a pickle of
    another release. The other arguments are those of Setup.

    Raises InvalidArgument for an unknown kind or an error in model.toml, and ModelFailed if the
    model cannot be loaded.
    """
    model_kind, path = kind(runtime), Path(folder)
    entry, api = entry_of(path, model_kind)
    settings, source = settings_of(path) if model_kind.select is not None else ({}, "")
    setup = Setup(
        path,
        entry,
        api,
        threads,
        signature,
        prove,
        watchdog,
        on_mismatch,
        settings,
        source,
        to_gpu,
        has_effects,
        hosts,
        health,
        variables or {},
        migrates,
    )
    if signature is not None or not model_kind.runs_code:
        return BatchedModel(*_load(model_kind, setup, on_parts))
    files = files_below(path)
    releases = ReleaseWatch(files, models_in_use(model_kind, files, os.path.relpath(entry, path)))
    start = RunFiles.in_folder(path).launch.start or Start()
    of_lock = relaxed.lock_warnings(path)
    if needs_saved_releases:  # before such a file can crash the process
        refuse_pickles(releases.so_far())
    try:
        model, signature = _load(model_kind, setup, on_parts)
    except ModelFailed as error:  # a file of another release fails in any way, with errors that do not say so
        different, hints = releases.finish(), list(relaxed.hints(path, error))
        report_exception(error)
        report_cause(Advice(relax=any(one.relax for one in hints)))
        if different or of_lock:
            report_cause(Advice(gain=Gain.PYTHON))
        causes = [f"{one}: {one.remedy}" for one in different if str(one) not in str(error)]
        causes += [*(one.text for one in hints), *of_lock]
        if not causes:
            raise
        raise ModelFailed("; ".join([str(error), *causes])) from error.__cause__
    different = releases.finish(may_load_later=runtime == WEB)
    if needs_saved_releases:
        refuse_pickles(different, may_be_unused=not any(releases.so_far()))
    findings = (*signature.findings, *as_json(start.findings))
    warnings = (*signature.warnings, *relaxed.changes(path))
    signature = replace(signature, differences=(*of_lock, *start.differences), findings=findings)
    return BatchedModel(
        model, replace(signature, mismatches=tuple(f"{one}: {one.remedy}" for one in different), warnings=warnings)
    )


def _load(
    model_kind: Kind, setup: Setup, on_parts: OnParts | None
) -> tuple[PredictorModel | SelfDescribing, Signature]:
    path, signature = setup.folder, setup.signature
    in_place = on_parts is not None and model_kind.runs_code and _allows_in_place(setup)
    if in_place:
        after_import(registry.estimator_patches())
    with _running_code(path) if model_kind.runs_code else nullcontext():
        if model_kind.runs_code:
            _prepare_imports(path)
        loaded: Model | Predictor = import_object(model_kind.load)(setup)
        if model_kind.runs_code and getattr(loaded, "form", "") == "frame":
            import pandas  # noqa: F401 - a deploy fails without it, not the first row
    model = adapt(loaded, path)
    if in_place and on_parts is not None:
        registry.start_accelerator(loaded, setup.on_mismatch, on_parts, give_back_free_memory)
    if signature is None:
        signature = (
            infer_signature(model_kind.name, model, setup) if isinstance(model, PredictorModel) else model.describe()
        )
        signature = with_names(replace(signature, in_place=in_place), path)
        if model_kind.name == WEB:
            signature = replace(
                signature, timeout_s=app_timeout_s(signature.timeout_s, {*os.environ, *setup.variables})
            )
        if (example := example_of(path)) is not None:
            signature = with_example(BatchedModel(model, signature), example)
    return model, signature


def _prepare_imports(folder: Path) -> None:
    launch = RunFiles.in_folder(folder).launch
    if not launch.app:  # an app orders its own path
        sys.path += [str(folder / one) for one in launch.path]
    if relaxed.mode(folder):
        old_pickles.enable()


def _allows_in_place(setup: Setup) -> bool:
    """A version that an earlier release has stored runs as it did."""
    if setup.signature is not None:
        return setup.signature.in_place
    files = RunFiles.in_folder(setup.folder)
    return setup.prove and files.toml.accelerate and files.launch.container is None


def adapt(loaded: Model | Predictor, folder: Path) -> PredictorModel | SelfDescribing:
    if isinstance(loaded, Predictor):
        return PredictorModel(loaded, folder)
    return loaded if isinstance(loaded, SelfDescribing) else PluginModel(loaded, folder)


def import_libraries(kind: Kind) -> None:
    """Import what every model of the kind needs, as far as it is installed. Raises ModelFailed."""
    if kind.libraries and kind.runs_code:  # the others' are imported when the process starts
        with _running_code(Path(os.devnull)):
            import_object(kind.load)
            for name in kind.libraries:
                if find_spec(name.partition(".")[0]) is not None:
                    import_module(name)


@contextmanager
def _running_code(folder: Path) -> Iterator[None]:
    try:
        yield
    except IdunnoError:
        raise
    except (Exception, SystemExit) as error:
        print_traceback(error)
        raise ModelFailed(f"the model cannot be loaded: {reason(error, folder)}") from error
