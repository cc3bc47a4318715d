"""Pickles a fitted object, with the code that only this program has. Nothing here loads a pickle.

A function takes the variables that it names along, which its author may not expect, into a file
that is uploaded. So data and secrets among them are refused. That prevents accidents: it
cannot recognise every secret.
"""

from __future__ import annotations

import annotationlib
import dis
import inspect
import os
import re
import sys
import threading
from collections.abc import Iterator, Mapping
from contextlib import ExitStack, contextmanager, nullcontext, suppress
from dataclasses import dataclass, field
from functools import partial, partialmethod
from itertools import islice
from logging import Logger
from pathlib import Path
from types import CodeType, FunctionType, ModuleType
from typing import IO, Any, Final

import cloudpickle
import numpy as np

from idunno.base.errors import InvalidArgument
from idunno.base.ids import LOGIN_PREFIX
from idunno.features.notebook.client.example import ExampleCells, is_array, is_table
from idunno.features.notebook.client.packages import Packages

VALUES_MAX: Final = 2_000
"""In one variable. A list of stop words or of countries fits."""
PARTS_SEARCHED: Final = 100_000
CHARACTERS_MAX: Final = 20_000
_SECRET_NAME: Final = re.compile(
    r"(^|_)(secrets?|passw(or)?d|credentials?|(api|access|private|secret)_?key)(_|$)", re.IGNORECASE
)
_KEY_NAME: Final = re.compile(r"(^|_)(token|key|pass|auth)$", re.IGNORECASE)
"""These also name harmless words, such as a column or "<unk>"."""
_KEY: Final = re.compile(r"(?=.*\d).{8,}|.{20,}", re.DOTALL)
_SECRET: Final = re.compile(r"://[^/\s:@]*:[^/\s@]+@|PRIVATE KEY-----|^Bearer \S{8}|" + LOGIN_PREFIX)
_TRAINING_ROWS: Final = ("_fit_X", "support_vectors_", "X_train_", "X_fit_")
"""Where scikit-learn's estimators, and so their subclasses, keep the rows that they need."""
_BY_VALUE: Final = threading.Lock()
"""cloudpickle has one list of such modules for the whole process."""


@dataclass(slots=True)
class Contents:
    """What a pickle holds."""

    modules: set[str] = field(default_factory=set)  # those that it imports
    code: set[str] = field(default_factory=set)
    variables: set[str] = field(default_factory=set)
    names: set[str] = field(default_factory=set)  # all that its code mentions


def dump(model: Any, path: Path, packages: Packages, example: ExampleCells) -> Contents:
    """Raises InvalidArgument, OSError."""
    contents = Contents()
    while True:
        known = len(contents.names)
        with _BY_VALUE, ExitStack() as registrations, path.open("wb") as file:
            pickler = _Pickler(file, contents, packages, example, registrations)
            try:
                pickler.dump(model)
            except InvalidArgument, OSError:
                raise
            except Exception as error:
                why = str(error).partition("\n")[0]
                raise InvalidArgument(
                    f"{pickler.holder()} cannot be saved ({why}): remove it, or create it where it is used"
                ) from error
        # A later function may name more of a module that has been written already.
        if not pickler.has_modules or len(contents.names) == known:
            return contents


@contextmanager
def _readable_annotations(code: FunctionType) -> Iterator[None]:
    """cloudpickle evaluates a function's annotations, which may name what is imported only for a
    type checker. It gets strings then."""
    with ExitStack() as restoring:
        try:
            annotationlib.get_annotations(code)
        except Exception:  # noqa: BLE001 - an annotation is any expression; other errors recur below
            restoring.callback(setattr, code, "__annotate__", code.__annotate__)
            code.__annotations__ = annotationlib.get_annotations(code, format=annotationlib.Format.STRING)
        yield


class _Pickler(cloudpickle.Pickler):  # type: ignore[misc]
    def __init__(
        self, file: IO[bytes], contents: Contents, packages: Packages, example: ExampleCells, registrations: ExitStack
    ) -> None:
        super().__init__(file, protocol=4)  # with 5, arrays may come back read-only
        self._contents, self._packages, self._registrations = contents, packages, registrations
        self._example = example
        self._secrets = {value for name, value in os.environ.items() if len(value) >= 8 and _is_secret(name, value)}
        self._holders: dict[int, str] = {}
        self._last: object = None
        self.has_modules = False

    def holder(self) -> str:
        """The name of what was being written last."""
        return self._holders.get(id(self._last), f"a {type(self._last).__name__} in the model")

    def reducer_override(self, value: Any) -> Any:
        self._last = value
        if isinstance(value, ModuleType):
            if self._is_local(value.__name__):
                return self._used_part(value)
        elif isinstance(value, FunctionType | type):
            return self._code(value)
        elif hasattr(type(value), "cache_info") and self._is_local(value.__module__):
            raise InvalidArgument(f"{value.__qualname__} cannot be saved with its cache: remove that decorator")
        elif hasattr(type(value), "fit"):
            self._estimator(value)
        return super().reducer_override(value)

    def _estimator(self, step: Any) -> None:
        """What a library's estimator has learnt is the model. A custom step may hold anything."""
        is_custom = self._is_local(type(step).__module__) or type(step).__name__ == "FunctionTransformer"
        for name, value in getattr(step, "__dict__", {}).items():
            self._holders[id(value)] = where = f"{type(step).__name__}.{name}"
            if is_custom and name not in _TRAINING_ROWS:
                for key, part in islice(_parts(name, value, set()), PARTS_SEARCHED):
                    self._holders[id(part)] = where
                    if what := self._private(key, part):
                        raise InvalidArgument(
                            f"{where} holds {what}, and would be uploaded: keep only what predictions need"
                        )

    def _is_local(self, module: str) -> bool:
        """Any other module is noted as a requirement."""
        if self._packages.is_local(module):
            return True
        self._contents.modules.add(module)
        return False

    def _used_part(self, module: ModuleType) -> Any:
        """cloudpickle would take all its variables."""
        self.has_modules = True
        used = {name: value for name, value in vars(module).items() if name in self._contents.names}
        self._check_variables(f"the module {module.__name__}", used)
        return ModuleType, (module.__name__,), used

    def _code(self, value: FunctionType | type) -> Any:
        module = value.__module__ or "__main__"
        is_local = self._is_local(module)
        if is_local and module in sys.modules and module not in cloudpickle.list_registry_pickle_by_value():
            cloudpickle.register_pickle_by_value(sys.modules[module])
            self._registrations.callback(cloudpickle.unregister_pickle_by_value, sys.modules[module])
        with _readable_annotations(value) if isinstance(value, FunctionType) else nullcontext():
            reduced = super().reducer_override(value)
        if reduced is NotImplemented:
            if is_local:
                raise InvalidArgument(f"{module}.{value.__qualname__} is compiled: install its package with pip")
        elif isinstance(value, FunctionType):
            self._function(value)
        elif is_local:
            own = {name: part for name, part in vars(value).items() if not re.match(r"__|_abc_|_sklearn_", name)}
            self._check_variables(f"the class {value.__qualname__}", own)
        return reduced

    def _function(self, function: FunctionType) -> None:
        code, name = function.__code__, function.__qualname__
        self._contents.code.add(name)
        # A library's decorator gives its wrapper the module of the function.
        if not self._is_local(function.__globals__.get("__name__", "__main__")):
            return
        used = dict(function.__kwdefaults__ or {})
        used.update(zip(code.co_varnames[: code.co_argcount][::-1], (function.__defaults__ or ())[::-1], strict=False))
        for variable, cell in zip(code.co_freevars, function.__closure__ or (), strict=True):
            with suppress(ValueError):  # it has no value yet
                used[variable] = cell.cell_contents
        for instruction in _instructions(code):
            word = instruction.argval
            if instruction.opcode in dis.hasname:
                self._contents.names.add(word)
            if instruction.opname.endswith("_GLOBAL") and word in function.__globals__:
                used[word] = function.__globals__[word]
            elif instruction.opname == "IMPORT_NAME" and self._is_local(word):
                raise InvalidArgument(
                    f"{name} imports {word or 'a module'}, which workers lack: import it outside {name}"
                )
        if {"eval", "query"} & set(code.co_names):
            for word in re.findall(r"@(\w+)", str(code.co_consts)):
                if word in function.__globals__ and word not in (*used, *code.co_varnames):
                    raise InvalidArgument(f"{name} names {word} only in a string: make it an argument, {word}={word}")
        self._check_variables(f"the function {name}", used | vars(function))

    def _check_variables(self, user: str, variables: Mapping[str, Any]) -> None:
        for name, value in variables.items():
            parts = list(islice(_parts(name, value, set()), VALUES_MAX + 1))
            self._holders.update((id(part), f"{name}, which {user} uses,") for _, part in parts)
            dangers = (self._private(key, part) or _bulk(part) for key, part in parts)
            if what := next(filter(None, dangers), f"more than {VALUES_MAX:,} values" * (len(parts) > VALUES_MAX)):
                raise InvalidArgument(
                    f"{user} uses {name}, which holds {what}, and would be uploaded: let it use only the values that it "
                    "needs, or pass a lookup table as a parameter of its step, such as kw_args"
                )
            if parts and value is not None:
                self._contents.variables.add(name)

    def _private(self, name: str, value: Any) -> str:
        if value is os.environ or type(value).__module__.startswith("idunno."):
            return "this program's environment or connection"
        if isinstance(value, str | bytes):
            text = value if isinstance(value, str) else value.decode("latin-1")
            is_secret = _is_secret(name, text) or any(secret in text for secret in self._secrets)
            return "what looks like a secret" if is_secret else ""
        return "data of the example" if self._example.are_in(value) else ""


def _bulk(value: Any) -> str:
    if isinstance(value, str | bytes) and len(value) > CHARACTERS_MAX:
        return f"more than {CHARACTERS_MAX:,} characters"
    return "a table" if is_table(value) else ""


def _is_secret(name: str, text: str) -> bool:
    return bool(
        text and (_SECRET_NAME.search(name) or _SECRET.search(text) or (_KEY_NAME.search(name) and _KEY.match(text)))
    )


def _instructions(code: CodeType) -> Iterator[dis.Instruction]:
    yield from dis.get_instructions(code)
    for constant in code.co_consts:
        if isinstance(constant, CodeType):
            yield from _instructions(constant)


def _parts(name: str, value: Any, inside: set[int]) -> Iterator[tuple[str, Any]]:
    """A variable's value and all within it, each with its nearest name. Code and estimators are
    judged when they are written."""
    value = value.__self__ if inspect.ismethod(value) or inspect.isbuiltin(value) else value
    is_function = inspect.isroutine(value) and not isinstance(value, partial | partialmethod)  # these hold data
    is_code = isinstance(value, ModuleType | type | property) or is_function
    if is_code or id(value) in inside or any(hasattr(type(value), method) for method in ("fit", "predict")):
        return
    yield name, value
    members: Any
    if isinstance(value, Mapping):
        members = value.items()
    elif isinstance(value, list | tuple | set | frozenset):
        members = ((name, member) for member in value)
    elif is_array(value):
        members = ((name, member) for member in np.asarray(value).flat)
    elif isinstance(value, partial | partialmethod):
        members = [(name, value.func), (name, value.args), *value.keywords.items()]
    else:  # a logger is saved as its name
        members = () if isinstance(value, Logger) or is_table(value) else getattr(value, "__dict__", {}).items()
    for key, member in members:
        yield from _parts(key if isinstance(key, str) else name, member, inside | {id(value)})
