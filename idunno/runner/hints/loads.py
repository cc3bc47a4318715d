"""Finds the lines of a model's code that load a model again for each request.

Rule 1: the wrappers only watch. A loader gets its arguments, and returns its result, unchanged.
Rule 2: warnings and logged tracebacks still name the line that has called the loader.
"""

from __future__ import annotations

import io
import sys
import threading
import time
import traceback
from collections.abc import Callable, Hashable, Iterable
from dataclasses import dataclass
from functools import partial, update_wrapper, wraps
from itertools import islice
from pathlib import PurePath
from types import BuiltinFunctionType, FunctionType, ModuleType
from typing import Any, Final, NamedTuple

from idunno.models.hosted.execution import REPEATED_LOAD, Hint
from idunno.runner.hints.board import BOARD, TRAFFIC, Board, Traffic, file_in
from idunno.runner.patching import checking
from idunno.sandbox.child.after_import import after_import, hidden

OF_ANY_OBJECT: Final = {
    "pickle": "load loads",
    "cloudpickle": "load loads",
    "dill": "load loads",
    "joblib": "load",
    "pandas": "read_pickle",
    "skops.io": "load loads",
}
OF_MODELS: Final = {
    "catboost": "CatBoost.load_model",
    "lightgbm": "Booster.__init__",
    "xgboost": "Booster.load_model",
    "onnxruntime": "InferenceSession.__init__",
    "mlflow.pyfunc": "load_model",
    "mlflow.sklearn": "load_model",
    "keras.src.saving.saving_api": "load_model",
    "torch": "load",
    "torch.jit": "load",
    "transformers.modeling_utils": "PreTrainedModel.from_pretrained",
    "spacy": "load",
}
"""The loaders, by module."""
REPEATS_MIN: Final = 3
SHARE_MIN: Final = 0.1
"""Of the requests, or of the CPU time. Below it, the code only refreshes its model now and then."""
PLACES_MAX: Final = 64
SOURCES_MAX: Final = 4_096
_SAMPLED_BYTES: Final = 4_096
_ITEMS_MAX: Final = 16
_MODEL_METHODS: Final = ("predict", "fit", "forward")


class Place(NamedTuple):
    loader: str
    file: str
    line: int


@dataclass(slots=True)
class _Repeats:
    """The repeated loads of a place, and the process's counters before the first."""

    requests_before: int
    process_before_s: float
    count: int = 0
    cpu_s: float = 0.0


class Loads:
    """Tells repeated loads from lazy ones. `process_s`: the process's CPU clock."""

    def __init__(self, traffic: Traffic, board: Board, process_s: Callable[[], float] = time.process_time) -> None:
        self._traffic, self._board, self._process_s = traffic, board, process_s
        self._last_request: dict[Hashable, int] = {}
        self._repeats: dict[Place, _Repeats] = {}

    def saw(self, place: Place, source: Hashable, thread: int, cpu_s: float) -> None:
        """A load has ended, during a request."""
        if len(self._last_request) >= SOURCES_MAX:
            self._last_request.clear()
        request = self._traffic.begun
        before = self._last_request.get((place, source, thread))
        self._last_request[place, source, thread] = request
        if before is None:
            return
        if before != request and place not in self._repeats and len(self._repeats) < PLACES_MAX:
            self._repeats[place] = _Repeats(request - 1, self._process_s() - cpu_s)
        if (repeats := self._repeats.get(place)) is not None:
            repeats.count += 1
            repeats.cpu_s += cpu_s
            self._judge(place, repeats)

    def _judge(self, place: Place, repeats: _Repeats) -> None:
        requests = self._traffic.begun - repeats.requests_before
        total_s = max(repeats.cpu_s, self._process_s() - repeats.process_before_s)
        hint = Hint(REPEATED_LOAD, *place, repeats.count, repeats.cpu_s, total_s)
        is_frequent = repeats.count >= SHARE_MIN * requests or hint.share >= SHARE_MIN
        if min(repeats.count, requests) >= REPEATS_MIN and is_frequent:
            self._board.show(hint)
        else:
            self._board.withdraw(hint)


def watch_loads(folder: str) -> None:
    """Call it once, before the code of the model in `folder` runs."""
    watch = _Watch(folder, Loads(TRAFFIC, BOARD))
    after_import({module: partial(watch.wrap, names) for module, names in (OF_ANY_OBJECT | OF_MODELS).items()})


class _Watch(threading.local):
    """Wraps loaders. Each thread has its own attributes."""

    def __init__(self, folder: str, loads: Loads) -> None:
        self._folder, self._loads = folder, loads
        self._is_loading = False

    def wrap(self, names: str, module: ModuleType) -> None:
        """Those of the loaders that this release of the module has."""
        for path in names.split():
            class_name, _, name = path.rpartition(".")
            owner = vars(module).get(class_name) if class_name else module
            found = getattr(owner, "__dict__", {}).get(name)
            if isinstance(found, classmethod):
                setattr(owner, name, classmethod(self._watched(found.__func__, module.__name__, path)))
            elif isinstance(found, FunctionType):
                setattr(owner, name, self._watched(found, module.__name__, path))
            elif isinstance(found, BuiltinFunctionType):
                setattr(owner, name, _LikeBuiltin(self._watched(found, module.__name__, path)))

    def _watched(self, loader: Callable[..., Any], module: str, path: str) -> Callable[..., Any]:
        name = f"{module.partition('.src.')[0]}.{path.removesuffix('.__init__')}"

        @wraps(loader)
        @hidden
        def watched(*arguments: Any, **keywords: Any) -> Any:
            if not TRAFFIC.open or self._is_loading or checking.is_busy():  # compiling loads boosters too
                return loader(*arguments, **keywords)
            self._is_loading, began_s = True, time.thread_time()
            try:
                loaded = loader(*arguments, **keywords)
            finally:
                self._is_loading = False
            if module in OF_MODELS or _holds_model(loaded):
                self._note(name, (*arguments, *keywords.values()), time.thread_time() - began_s)
            return loaded

        watched.__module__ = module  # where a pickle finds it
        return watched

    def _note(self, loader: str, arguments: Iterable[Any], cpu_s: float) -> None:
        if (source := next(filter(None, map(_source_of, arguments)), None)) is None:  # a booster for training
            return
        for frame, line in traceback.walk_stack(sys._getframe(2)):
            if file := file_in(self._folder, frame):
                self._loads.saw(Place(loader, file, line), source, threading.get_ident(), cpu_s)
                return


class _LikeBuiltin:
    """A function that does not become a method when a class has it as an attribute."""

    __name__: str

    def __init__(self, function: Callable[..., Any]) -> None:
        update_wrapper(self, function)
        self._function = function

    @hidden
    def __call__(self, /, *arguments: Any, **keywords: Any) -> Any:
        return self._function(*arguments, **keywords)

    def __reduce__(self) -> str:
        return self.__name__


def _holds_model(loaded: Any) -> bool:
    """Sessions and caches are pickles too."""
    items = loaded.values() if type(loaded) is dict else loaded if type(loaded) in (list, tuple) else [loaded]
    classes = set(map(type, islice(items, _ITEMS_MAX)))
    return any(hasattr(one, name) for one in classes if one.__module__ != "builtins" for name in _MODEL_METHODS)


def _source_of(argument: Any) -> Hashable:
    """What identifies a path, a file or its content. None for any other argument."""
    if isinstance(argument, io.BytesIO) and not argument.closed:
        argument = argument.getvalue()
    if isinstance(argument, str | bytes | bytearray):
        sample = argument[:: len(argument) // _SAMPLED_BYTES + 1]
        return len(argument), hash(bytes(sample) if isinstance(sample, bytearray) else sample)
    if isinstance(argument, io.IOBase):
        return (str(getattr(argument, "name", "")),)
    return argument if isinstance(argument, PurePath) else None
