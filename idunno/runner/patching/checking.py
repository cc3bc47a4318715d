"""Runs the library for a comparison, without any effect that the model's code could see."""

from __future__ import annotations

import re
import sys
import threading
import warnings
from collections.abc import Iterator
from contextlib import contextmanager, nullcontext
from typing import Any, Final, NamedTuple

import numpy as np

LOCK: Final = threading.RLock()
"""Held during a check, which only computes. The model's timeout bounds a wait for it."""
thread = 0
"""The thread that runs a check, whose calls are not accelerated."""


class Warned(NamedTuple):
    """A warning of the library, and where it is shown to come from."""

    text: str
    category: type[Warning]
    file: str
    line: int
    module: str

    @property
    def is_repeatable(self) -> bool:
        """Whether it depends neither on the values of the rows nor on the caller."""
        is_constant = " fitted with" in self.text or issubclass(self.category, DeprecationWarning | FutureWarning)
        return is_constant and not self.module.startswith("idunno.")

    def repeat(self) -> None:
        warnings.warn_explicit(*self, vars(sys.modules[self.module]).setdefault("__warningregistry__", {}))


def is_busy() -> bool:
    """Whether a check would have to wait for another one, which may take seconds."""
    return thread != 0


@contextmanager
def check() -> Iterator[list[Warned]]:
    """Collects this thread's warnings. Forests add their trees in order, whatever their n_jobs."""
    global thread
    found, filters = list[Warned](), list(warnings.filters)

    def warn(message: Any, category: Any = None, stacklevel: int = 1, *more: Any, **keywords: Any) -> None:
        if threading.get_ident() != thread:
            return original(message, category, stacklevel + 1, *more, **keywords)
        frame, category = sys._getframe(max(1, stacklevel)), category or UserWarning
        origin = frame.f_code.co_filename, frame.f_lineno, frame.f_globals["__name__"]
        silenced = (one for one in warnings.filters if one[0] == "ignore" and one not in filters)  # by the library
        if not any(issubclass(category, one[2]) and re.match(one[1] or "", str(message)) for one in silenced):
            found.append(Warned(str(message), category, *origin))
        return None

    joblib = sys.modules.get("joblib")
    with LOCK, np.errstate(all="ignore"), joblib.parallel_backend("sequential") if joblib else nullcontext():
        original, before = warnings.warn, thread
        warnings.warn, thread = warn, threading.get_ident()
        try:
            yield found
        finally:
            warnings.warn, thread = original, before
