"""Decides for each call whether a compiled form or the library runs it.

Rule 1: whatever goes wrong before a form has an effect, the library gets the call. So all errors
        are the library's own, and the report has the reason.
"""

from __future__ import annotations

import sys
import threading
import time
import weakref
from collections import Counter
from collections.abc import Callable, Hashable, Mapping
from dataclasses import dataclass, field
from functools import partial
from typing import Any, Final

from idunno.base.malloc import give_back_free_memory
from idunno.models.hosted.execution import ModelPart
from idunno.runner.patching import checking
from idunno.runner.patching.hooks import Method
from idunno.runtimes.common.tables import class_of
from idunno.runtimes.compiled.estimators import LINEAR
from idunno.runtimes.compiled.parts import Declined, Unsupported
from idunno.runtimes.in_place import catboost_rows, programs
from idunno.runtimes.in_place.ahead import dense_row, loaded_boosters
from idunno.runtimes.in_place.arguments import Matrix, Rows, Table, rows_of
from idunno.runtimes.in_place.branches import Branches
from idunno.runtimes.in_place.forms import Form, Library, Mismatch, Postponed
from idunno.runtimes.in_place.snapshot import Snapshot
from idunno.runtimes.in_place.usage import PARTS_MAX, Usage
from idunno.runtimes.in_place.vectorizers import VECTORIZERS
from idunno.runtimes.tabular.boosters import catboost_threads
from idunno.runtimes.trees.ensemble import UnusableTrees
from idunno.runtimes.trees.library import Missing

WORK_S: Final = 0.03
CALLS_MIN: Final = 3
"""What the library must have done for an object before each compilation."""
WAIT_S: Final = 5.0
"""For another thread's compilation, which calls of the library would starve of the GIL."""
OBJECTS_MAX: Final = 1_024
FORMS_MAX: Final = 64
"""Of one object."""
SHORT_LIVES: Final = 5
"""So many objects of a class that ended after a few calls show that the code keeps loading it."""
RELOADED: Final = "it is loaded or trained again for each request: do that once, at start-up"
_NEUTRAL: Final = frozenset(("num_threads", "thread_count", "validate_features"))
"""The keyword arguments that change no value."""


@dataclass
class _Record:
    """What is known about an object since it last changed."""

    reference: weakref.ref[Any]
    kind: str
    snapshot: Snapshot | None = None
    trees: programs.Trees = field(default_factory=dict)
    forms: dict[Hashable, Form | str] = field(default_factory=dict)
    """By method and kind of input: its form, or why it has none."""
    why_off: str = ""
    calls: int = 0
    work_s: float = 0.0
    """The library's time since the last compilation."""
    call_s: float = 0.0
    """That of its last call, which a compiled call is taken to save."""
    debt_s: float = 0.0
    """The time of compiling that calls have not saved yet."""
    retry_at: int = 0
    why_later: str = "it has not done enough work yet to repay compiling"


class _Thread(threading.local):
    model: Any = None
    """Whose method is running."""


class Accelerator:
    """The handler of a process's wrapped methods. `eager`: compile at the first call, for objects
    that live as long as the process."""

    def __init__(
        self, on_mismatch: Callable[[], None], on_parts: Callable[[list[ModelPart]], None], *, eager: bool = False
    ) -> None:
        self._on_mismatch, self._eager = on_mismatch, eager
        self._records: dict[int, _Record] = {}
        self._lost_s: dict[str, float] = {}
        self._short_lives = Counter[str]()
        self._thread, self.usage = _Thread(), Usage(on_parts)

    def read_boosters(self) -> None:
        """Read the trees of the loaded boosters for dense rows, ahead of their first call."""
        for model in loaded_boosters():
            record = self._record(model)
            try:
                record.snapshot = record.snapshot or Snapshot(model)
                with checking.check():
                    programs.of_trees(model, "predict", dense_row(model), record.trees)
            except Exception as error:  # noqa: BLE001 - rule 1; a call tries again
                record.why_later = _reason(error)
            give_back_free_memory()

    def on_change(self, changed: Any) -> None:
        """Drop the forms of this booster, and of all objects that hold it."""
        for key, record in self._records.copy().items():
            if record.snapshot is not None and id(changed) in record.snapshot.ids:
                self._drop(key)

    def call(self, library: Method, arguments: tuple[Any, ...], keywords: Mapping[str, Any]) -> Any:
        model, thread = arguments[0], self._thread
        outer, is_plain = thread.model, len(arguments) == 2 and keywords.keys() <= _NEUTRAL
        is_internal = outer is model or (outer is not None and not is_plain)  # as a forest calls its trees
        if is_internal or checking.thread == threading.get_ident():
            return library(*arguments, **keywords)
        part = self.usage.part(f"{type(model).__name__}.{library.__name__}")
        thread.model, began_s = model, self.usage.clock_s()
        try:
            if is_plain:
                return self._run(part, library, model, arguments[1], keywords)
            part.why_not = "it is called with other arguments than its input"
            return library(*arguments, **keywords)
        finally:
            thread.model = outer
            self.usage.count(part, began_s)

    def _run(self, part: ModelPart, library: Method, model: Any, given: Any, keywords: Mapping[str, Any]) -> Any:
        record = self._record(model)
        try:
            form, rows = self._form(record, library, model, given, keywords)
            prepared = form.prepare(model, rows)
        except Exception as error:  # noqa: BLE001 - rule 1
            is_reloaded = record.calls < CALLS_MIN and self._short_lives[record.kind] >= SHORT_LIVES
            part.why_not = RELOADED if is_reloaded else _reason(error)
            if isinstance(error, Mismatch) and self._record(model) is record:  # else another thread has changed it
                record.why_off = str(error)
                self.usage.report_soon()
                self._on_mismatch()
        else:
            part.how, record.debt_s = form.how, record.debt_s - record.call_s
            part.compiled_calls += 1
            return form.finish(prepared, rows)
        if library.__module__.startswith("catboost."):
            keywords = {**catboost_threads(given), **keywords}
        began_s = time.perf_counter()
        record.calls += 1
        result = library(model, given, **keywords)
        record.call_s = time.perf_counter() - began_s
        record.work_s += record.call_s
        return result

    def _record(self, model: Any) -> _Record:
        key, kind = id(model), class_of(model)
        if (record := self._records.get(key)) is not None:
            if record.kind == kind and (record.snapshot is None or record.snapshot.is_current(model)):
                return record
            self._drop(key)
        record = _Record(weakref.ref(model, lambda _: self._drop(key)), kind)
        if len(self._records) < OBJECTS_MAX:
            return self._records.setdefault(key, record)
        record.why_off = f"more than {OBJECTS_MAX:,} estimators are in use"
        return record

    def _drop(self, key: int) -> None:
        if (record := self._records.pop(key, None)) is not None:
            if record.debt_s > 0:
                self._lost_s[record.kind] = self._lost_s.get(record.kind, 0.0) + record.debt_s
            if len(self._short_lives) < PARTS_MAX:
                self._short_lives[record.kind] += record.calls <= CALLS_MIN and not record.forms

    def _form(
        self, record: _Record, library: Method, model: Any, given: Any, keywords: Mapping[str, Any]
    ) -> tuple[Form, Rows]:
        """Raises Unsupported."""
        if record.why_off or not _is_supported(record.kind, library.__name__):
            raise Unsupported(record.why_off or "it has no compiled form of its own")
        has_earned = record.calls >= CALLS_MIN and record.work_s >= WORK_S + self._lost_s.get(record.kind, 0.0)
        is_due = (has_earned or self._eager) and record.calls >= record.retry_at
        if not (is_due or any(isinstance(one, Form) for one in record.forms.values())):
            raise Unsupported(record.why_later)
        rows, sklearn = rows_of(given), sys.modules.get("sklearn")
        key = library, rows.kind, *keywords.items(), *(sklearn.get_config().values() if sklearn else ())
        if (found := record.forms.get(key)) is None and len(record.forms) >= FORMS_MAX:
            raise Unsupported("it got too many kinds of input")
        if found is None and is_due and checking.LOCK.acquire(timeout=WAIT_S):
            try:
                if (found := record.forms.get(key)) is None:
                    found = record.forms[key] = self._compile(record, partial(library, **keywords), model, rows)
            finally:
                checking.LOCK.release()
            found = found if self._record(model) is record else "it changed while it was compiled"
        if isinstance(found, str) and all(isinstance(one, str) for one in record.forms.values()):
            record.work_s, record.why_later = 0.0, found  # reading each input would only slow the library's calls
        if not isinstance(found, Form):
            raise Unsupported(found or record.why_later)
        return found, rows

    def _compile(self, record: _Record, library: partial[Any], model: Any, rows: Rows) -> Form | str:
        """The form, or why there is none. Raises Postponed."""
        began_s, copies = time.thread_time(), len(record.trees)
        try:
            record.snapshot = record.snapshot or Snapshot(model, ["coef_"] if record.kind in LINEAR else ())
            with checking.check():
                return _form_of(library, library.func.__name__, model, rows, record.trees)
        except Postponed as error:
            record.retry_at, record.why_later = 2 * record.calls + 1, str(error)
            raise
        except Exception as error:  # noqa: BLE001 - rule 1: another release of a library has other attributes
            return _reason(error)
        finally:
            if len(record.trees) > copies:
                give_back_free_memory()
            took_s = time.thread_time() - began_s
            record.work_s, record.debt_s = 0.0, record.debt_s + took_s
            self.usage.exclude(took_s)
            self.usage.report_soon()


def _is_supported(kind: str, method: str) -> bool:
    return (
        (kind in programs.TRANSFORMERS or kind in VECTORIZERS) if method == "transform" else kind in programs.ESTIMATORS
    )


def _form_of(library: Library, method: str, model: Any, rows: Rows, trees: programs.Trees) -> Form:
    if (kind := class_of(model)) in VECTORIZERS:
        program = VECTORIZERS[kind](model)
    elif not isinstance(rows, Matrix):
        raise Unsupported(f"it has no compiled form for this {type(rows.given).__name__}")
    elif kind in LINEAR:
        program = programs.of_linear(model, method, rows)
    elif kind.startswith("catboost.") and model.get_cat_feature_indices() and isinstance(rows, Table):
        program = catboost_rows.of_categories(library, model, rows)
    elif kind in programs.ESTIMATORS:
        program = programs.of_trees(model, method, rows, trees)
    else:
        try:
            program = programs.of_transformer(model, rows)
        except Unsupported:
            if hasattr(model, "transformers_") and hasattr(model, "feature_names_in_") and isinstance(rows, Table):
                return Branches(library, model, rows)
            raise
    return Form(program, library, model, rows)


def _reason(error: Exception) -> str:
    """Without the text of an unexpected error, which may quote a caller's values."""
    if isinstance(error, Declined | FloatingPointError):
        return "it got a missing, unknown or extreme value that the library may reject or warn about"
    is_ours = isinstance(error, Unsupported | UnusableTrees | Missing)
    return str(error) if is_ours else f"its compiled form failed with {type(error).__name__}"
