# Explains an exception in a model's code, and tells a bug from the rejection of a synthetic row. A
# version with a bug must not replace one that serves, and a good model must not be refused.
#
# Rule 1: an exception counts as a bug only if no input could have caused it.
# Rule 2: the example in model.toml is a real input. Any failure on it counts as a bug.
# Rule 3: what the sandbox refuses counts as a bug, unless an example shows that real rows avoid it.
from __future__ import annotations

import errno
import os
import re
import socket
import subprocess
import sys
import traceback
from collections.abc import Callable
from pathlib import Path
from typing import Any, Final, NoReturn

from idunno.base.text import masked
from idunno.models.hosted.access import PORTS_VARIABLE
from idunno.models.requirements.lines import excluded_by_python
from idunno.models.signature import TEXT, Signature, row_size, takes_raw
from idunno.runner.adapters.batches import InvalidOutput, MissingOutput
from idunno.runner.interface.network_errors import network_hint
from idunno.sandbox.child.confine import hint_for

HINTS: Final[dict[type, str]] = {
    ModuleNotFoundError: "name its package in requirements.txt or the project's lock, and deploy the model's folder",
    FileNotFoundError: "a model sees only its own files; put it into the model's folder, and deploy the folder",
}
_NATIVE_DETAILS: Final = re.compile(r"^\[\d\d:\d\d:\d\d\] \S+:\d+: |\nStack trace:\n.*", re.DOTALL)
"""XGBoost's time and C++ locations. With them, each attempt would fail in other words."""
SANDBOX_HINT: Final = (
    "the sandbox lets a model write only below TMPDIR and its own folder, and gives it no open network and no processes"
)
AUDIO_PROGRAMS: Final = ("ffmpeg", "ffprobe", "avconv", "sox")
CAUSES_MAX: Final = 16
"""A chain of exceptions may be a cycle."""
_CALLS: Final = re.compile(r"unexpected keyword argument|(?<!'NoneType') object is not callable")
_SHAPE_ERRORS: Final = re.compile(
    r"mismatch in its core dimension|not aligned|could not be broadcast|cannot be multiplied|is expecting \d+ features"
)
"""The messages of numpy, PyTorch and scikit-learn for weights of the wrong shape."""
_PARSED_TYPES: Final = (dict, list, str, bytes, int, float)
"""The types that code may get when it parses a row."""


def reason(error: BaseException, folder: Path) -> str:
    """An exception in a model's code, as a message for its deployer."""
    while isinstance(error, BaseExceptionGroup):  # as from a task group; the log has the others
        error = error.exceptions[0]
    if isinstance(error, MemoryError):
        return "out of memory"
    if isinstance(error, InvalidOutput):
        return masked(str(error))
    message = _NATIVE_DETAILS.sub("", masked(str(error)))
    text = f"{type(error).__name__}: {message}".removesuffix(": ").replace(f"{folder}/", "")
    frames = [(Path(frame.f_code.co_filename), line) for frame, line in traceback.walk_tb(error.__traceback__)]
    locations = [f" ({path.relative_to(folder)} line {line})" for path, line in frames if path.is_relative_to(folder)]
    excluded = excluded_by_python(folder) if isinstance(error, ModuleNotFoundError) else ""
    usual = sandbox_hint(error) if is_sandbox_refusal(error) else HINTS.get(type(error))
    if isinstance(error, ModuleNotFoundError) and not isinstance(cause := _first_cause(error), ModuleNotFoundError):
        usual = f"its import has failed with {type(cause).__name__}: {cause}"  # transformers reports any failure so
    elif isinstance(error, ModuleNotFoundError) and (package := _package_that_lacks(error.name or "", folder)):
        usual = f"{package} is installed, but lacks that module: list the release that the code or model was made with"
    hints = [*getattr(error, "__notes__", ()), *filter(None, [excluded or usual, network_hint(error), hint_for(error)])]
    if ".dt accessor" in text:
        hints.append('CSV and JSON have no dates: name such columns in model.toml, as in dates = ["signup"]')
    return f"{text}{locations[-1] if locations else ''}{''.join(f': {masked(hint)}' for hint in hints)}"


def _package_that_lacks(module: str, folder: Path) -> str:
    """The imported library above a missing module, with its release; "" if there is none."""
    top, dot, _ = module.partition(".")
    package = vars(sys.modules[top]) if dot and top in sys.modules else {}
    if "__version__" not in package or Path(package.get("__file__") or "").is_relative_to(folder):
        return ""
    return f"{top} {package['__version__']}"


def _first_cause(error: BaseException) -> BaseException:
    for _ in range(CAUSES_MAX):
        error = error.__cause__ or error
    return error


def is_bug(error: BaseException, signature: Signature) -> bool:
    """`error`: what the model's code raised for a synthetic row."""
    if type(error) is NameError or isinstance(error, ImportError):
        return True
    if isinstance(error, AttributeError):
        return _is_misspelt(error)
    if isinstance(error, TypeError):
        return _CALLS.search(str(error)) is not None
    if takes_raw(signature):
        return False
    is_fixed = all(spec.type != TEXT and row_size(spec) is not None for spec in signature.inputs)
    return isinstance(error, MissingOutput) or (is_fixed and _SHAPE_ERRORS.search(str(error)) is not None)


def is_sandbox_refusal(error: BaseException | None) -> bool:
    """Whether the error is, or wraps, the refusal of a file, a process or the network."""
    for _ in range(CAUSES_MAX):
        if error is None:
            break
        # A PermissionError that the model raises itself has no errno.
        is_denied = isinstance(error, PermissionError) and error.errno in (errno.EPERM, errno.EACCES)
        is_read_only = str(getattr(error, "sqlite_errorname", "")).startswith(("SQLITE_CANTOPEN", "SQLITE_READONLY"))
        has_no_resolver = isinstance(error, socket.gaierror) and PORTS_VARIABLE not in os.environ
        if is_denied or is_read_only or has_no_resolver:
            return True
        # Code that has handled a refusal may then fail for another reason.
        quoted = error.__context__ if str(error.__context__) in str(error) else None
        error = error.__cause__ or quoted
    return False


def sandbox_hint(error: BaseException | None) -> str:
    """For a refusal of the sandbox. Python's error does not say which program was to be started."""
    for _ in range(CAUSES_MAX):
        if error is None:
            break
        for frame, _ in traceback.walk_tb(error.__traceback__):
            if frame.f_code is subprocess.Popen.__init__.__code__:
                command = frame.f_locals["self"].args
                first = command[0] if isinstance(command, list | tuple) else command
                program = os.path.basename(os.fsdecode(first).strip().partition(" ")[0])[:80]
                way_out = ": to decode audio without it, see `idunno docs hub-recipes`" * (program in AUDIO_PROGRAMS)
                return f"it starts the program {program}, but {SANDBOX_HINT}{way_out}"
        error = error.__cause__ or error.__context__
    return SANDBOX_HINT


def _is_misspelt(error: AttributeError) -> bool:
    if error.name is None or error.obj is None or hasattr(error.obj, "iloc"):  # a failed lookup; a column
        return False
    if type(error.obj) in (*_PARSED_TYPES, bytearray) and any(hasattr(one, error.name) for one in _PARSED_TYPES):
        return False
    return _is_written(error.name, error)


def _is_written(name: str, error: BaseException) -> bool:
    """Whether a function in the error's traceback has this name in its code."""
    return any(name in frame.f_code.co_names for frame, _ in traceback.walk_tb(error.__traceback__))


def ignores_input(error: BaseException, predict: Callable[[Any], Any]) -> bool:
    """Whether `predict` raises `error` before it accesses its batch."""
    accesses: list[None] = []
    try:
        predict(_spy_batch(accesses))
    except (Exception, SystemExit) as again:  # noqa: BLE001 - the model's own code
        # type(batch) bypasses the recording.
        return (
            not accesses and repr(again) == repr(error) and again.__context__ is None and not _is_written("type", again)
        )
    return False


def _spy_batch(accesses: list[None]) -> object:
    """A batch that records each access. The model gets an ordinary exception then, as for any
    bad input: another kind would skip its `except Exception`, and might leave it half
    initialized."""

    class Sealed:
        def _open(self, *_: object) -> NoReturn:
            accesses.append(None)
            raise TypeError("this batch cannot be read")

        __getattribute__ = __bool__ = __len__ = __iter__ = __getitem__ = __eq__ = __hash__ = __repr__ = _open

    return Sealed()
