"""All that a caller can see of a call, as plain values that can be compared."""

from __future__ import annotations

import math
import re
import threading
import warnings
from collections.abc import Iterator
from contextlib import contextmanager
from unittest.mock import patch

import numpy as np
import pandas as pd
from scipy import sparse

from idunno.plugins.runtimes.compiled import hooks, race
from idunno.plugins.runtimes.in_place import records
from idunno.plugins.runtimes.in_place.accelerator import Accelerator
from idunno.sandbox.child.after_import import after_import

_thread = threading.local()
_VOLATILE = re.compile(r"0x[0-9a-f]+|\[\d\d:\d\d:\d\d\]|(Stack trace|Traceback).*", re.DOTALL)


@contextmanager
def accelerated() -> Iterator[Accelerator]:
    """Compile each object at its first call, whatever that costs. No form may be found to differ
    from its library."""
    mismatches = []
    after_import(hooks.patches())
    hooks.accelerator = accelerator = Accelerator(lambda: mismatches.append(True), lambda parts: None, eager=True)
    try:
        with patch.multiple(records, WORK_PER_LOSS=0, RETRY_S_MAX=0), patch.object(race, "FIRST_CALLS", math.inf):
            yield accelerator
    finally:
        hooks.accelerator = None
    assert not mismatches, accelerator.usage.parts()


def described(value):
    found = {"type": type(value).__name__}
    if isinstance(value, np.ndarray):
        flags = value.flags
        found |= {"dtype": value.dtype.str, "shape": value.shape, "writeable": flags.writeable}
        # A float's repr has all its bits, except those of a NaN.
        return found | {"order": (flags.c_contiguous, flags.f_contiguous), "values": repr(value.tolist())}
    if isinstance(value, pd.DataFrame | pd.Series):
        axes = [(type(axis).__name__, str(axis.dtype), list(axis.names), axis.tolist()) for axis in value.axes]
        dtypes = repr(value.dtypes.tolist() if value.ndim == 2 else value.dtype)
        return found | {
            "axes": axes,
            "dtypes": dtypes,
            "attrs": dict(value.attrs),
            "array": described(_without_gaps(value.to_numpy())),
        }
    if sparse.issparse(value):
        stored = value if value.format in ("csr", "csc") else value.tocsr()
        arrays = {name: described(getattr(stored, name)) for name in ("data", "indices", "indptr")}
        return found | {"shape": value.shape} | arrays
    return found | {"values": _VOLATILE.sub("", repr(value))}


def _without_gaps(array):
    """pandas selects evenly spaced columns as a view. A form returns a copy in the same order."""
    copy = array.copy(order="K")
    copy.flags.writeable = array.flags.writeable
    return copy


def note_user_call(argument) -> None:
    vars(_thread).setdefault("calls", []).append(described(argument))


def outcome(action) -> dict:
    """The action's result or exception, and what it passed to the user's code."""
    _thread.calls = []
    try:
        seen = {"raised": None, "result": action()}
    except Exception as error:  # noqa: BLE001
        seen = {"raised": (type(error).__name__, _VOLATILE.sub("", str(error))), "result": None}
    return seen | {"user calls": _thread.calls}


def observed(action, on_warning="always") -> dict:
    """The outcome, and the warnings of all threads."""
    with warnings.catch_warnings(record=True) as caught:
        warnings.simplefilter(on_warning)
        # XGBoost says each of these once in a process.
        warnings.filterwarnings("ignore", ".*(Empty dataset|`booster=dart` is deprecated)")
        seen = outcome(action)
    return seen | {"warnings": sorted((one.category.__name__, _VOLATILE.sub("", str(one.message))) for one in caught)}


def difference(expected, found, path="") -> str | None:
    """The first place in which two observations differ."""
    if expected == found:
        return None
    if type(expected) is type(found) is list and len(expected) == len(found):
        expected, found = dict(enumerate(expected)), dict(enumerate(found))
    if type(expected) is type(found) is dict and expected.keys() == found.keys():
        return next(filter(None, (difference(expected[key], found[key], f"{path}/{key}") for key in expected)))
    expected, found = str(expected), str(found)
    start = next((max(0, at - 60) for at, pair in enumerate(zip(expected, found, strict=False)) if len({*pair}) > 1), 0)
    return f"{path}\n  library:     {expected[start : start + 250]}\n  accelerated: {found[start : start + 250]}"
