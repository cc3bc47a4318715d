"""Loads a model of any kind, in any process: it needs no node, pipe or sandbox."""

from __future__ import annotations

import traceback
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager, nullcontext
from importlib import import_module
from importlib.util import find_spec
from os import devnull
from pathlib import Path
from typing import Any

from idunno.base.errors import IdunnoError, ModelFailed
from idunno.models.kinds import entry_of, import_object, kind, settings_of
from idunno.models.kinds.interface import Kind, Predictor, Setup
from idunno.models.signature import Signature
from idunno.runner.adapters.code_errors import reason
from idunno.runner.adapters.plugin import PluginModel
from idunno.runner.adapters.predictor import PredictorModel
from idunno.runner.batching.batched_model import BatchedModel
from idunno.runner.interface.model import Model, SelfDescribing
from idunno.runner.signatures.example import example_of, with_example
from idunno.runner.signatures.inferred import infer_signature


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
) -> BatchedModel:
    """`signature`: the stored one; None builds it. The other arguments are those of Setup.

    Raises InvalidArgument for an unknown kind or an error in model.toml, and ModelFailed if the
    model cannot be loaded.
    """
    model_kind, path = kind(runtime), Path(folder)
    entry, api = entry_of(path, model_kind)
    settings, source = settings_of(path) if model_kind.select is not None else ({}, "")
    setup = Setup(path, entry, api, threads, signature, prove, watchdog, on_mismatch, settings, source, to_gpu)
    with _running_code(path) if model_kind.runs_code else nullcontext():
        loaded: Model | Predictor = import_object(model_kind.load)(setup)
        if model_kind.runs_code and getattr(loaded, "form", "") == "frame":
            import pandas  # noqa: F401 - a deploy fails without it, not the first row
    model = adapt(loaded, path)
    if signature is None:
        signature = (
            infer_signature(model_kind.name, model, setup) if isinstance(model, PredictorModel) else model.describe()
        )
        if (example := example_of(path)) is not None:
            signature = with_example(BatchedModel(model, signature), example)
    return BatchedModel(model, signature)


def adapt(loaded: Model | Predictor, folder: Path) -> PredictorModel | SelfDescribing:
    if isinstance(loaded, Predictor):
        return PredictorModel(loaded, folder)
    return loaded if isinstance(loaded, SelfDescribing) else PluginModel(loaded, folder)


def import_libraries(kind: Kind) -> None:
    """Import what every model of the kind needs, as far as it is installed. Raises ModelFailed."""
    if kind.libraries and kind.runs_code:  # the others' are imported when the process starts
        with _running_code(Path(devnull)):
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
        traceback.print_exception(error)
        raise ModelFailed(f"the model cannot be loaded: {reason(error, folder)}") from error
