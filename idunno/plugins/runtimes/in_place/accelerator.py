"""Decides for each call whether a compiled form or the library runs it.

Rule 1: whatever goes wrong before a form has an effect, the library gets the call. So all errors
        are the library's own, and the report has the reason.
Rule 2: a call that is sure to go to the library reads neither its input nor the object's snapshot.
"""

from __future__ import annotations

import sys
import threading
import time
import weakref
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from functools import partial
from typing import Any, Final, TypeAlias

from idunno.plugins.runtimes.compiled import hooks
from idunno.plugins.runtimes.compiled.estimators import LINEAR
from idunno.plugins.runtimes.compiled.hooks import Method
from idunno.plugins.runtimes.compiled.parts import Declined, Unsupported
from idunno.plugins.runtimes.compiled.race import Race, size_class
from idunno.plugins.runtimes.in_place import catboost_rows, programs
from idunno.plugins.runtimes.in_place.ahead import dense_row, loaded_boosters
from idunno.plugins.runtimes.in_place.arguments import Matrix, Rows, Table, count_of, rows_of
from idunno.plugins.runtimes.in_place.branches import Branches
from idunno.plugins.runtimes.in_place.forms import Form, Library, Mismatch, Postponed
from idunno.plugins.runtimes.in_place.records import CALLS_MIN, Entry, History, Record, Route
from idunno.plugins.runtimes.in_place.snapshot import Snapshot
from idunno.plugins.runtimes.in_place.usage import Usage, weight_of
from idunno.plugins.runtimes.in_place.vectorizers import VECTORIZERS
from idunno.plugins.runtimes.interface import Predictor
from idunno.plugins.runtimes.interface.compiling import Missing, ModelPart, checking
from idunno.plugins.runtimes.tabular.boosters import catboost_threads
from idunno.plugins.runtimes.tabular.estimators import class_of
from idunno.plugins.runtimes.trees.ensemble import UnusableTrees

Callback: TypeAlias = Callable[[], None]
OnParts: TypeAlias = Callable[[list[ModelPart]], None]
WAIT_S: Final = 5.0
"""For another thread's compilation, which calls of the library would starve of the GIL."""
OBJECTS_MAX: Final = 1_024
ENTRIES_MAX: Final = 1_024
FORMS_MAX: Final = 64
ROUTES_MAX: Final = 256
"""Of one object."""
SLOWER: Final = "the library was faster for this size of batch"
RELOADED: Final = "it is loaded or trained again for each request: do that once, at start-up"
_NEUTRAL: Final = frozenset(("num_threads", "thread_count", "validate_features"))
"""The keyword arguments that change no value."""
_EVERY_MODEL: Final = object()


@dataclass(slots=True)
class _Running:
    """The call that a thread is in."""

    model: Any = None
    """Whose method is running. Its further calls go straight to the library."""
    weight: int = 0
    """For how many calls the time of the outermost one stands."""


class _Thread(threading.local):
    def __init__(self) -> None:
        self.running = _Running()  # each access to a thread's own attribute is slow


def start(loaded: object, on_mismatch: Callback, on_parts: OnParts, trim_memory: Callback) -> None:
    """From now on the hooks call an accelerator. `loaded`: what the kind's `load` has returned."""
    predictor = loaded if isinstance(loaded, Predictor) and loaded.fast is None else None
    # A model file's objects last. If it is compiled whole, they get only the declined calls.
    eager = predictor is not None and bool(predictor.execution)
    hooks.accelerator = accelerator = Accelerator(on_mismatch, on_parts, trim_memory, eager=eager)
    if predictor is not None and predictor.form == "frame":
        accelerator.read_boosters()


class Accelerator:
    """The handler of a process's wrapped methods. `eager`: compile at the first call, for objects
    that live as long as the process. `trim_memory` frees what reading trees has left behind."""

    def __init__(
        self, on_mismatch: Callback, on_parts: OnParts, trim_memory: Callback = lambda: None, *, eager: bool = False
    ) -> None:
        self._on_mismatch, self._trim_memory, self._eager = on_mismatch, trim_memory, eager
        self._entries: dict[tuple[Method, type], Entry] = {}
        self._histories: dict[str, History] = {}
        self._records: dict[int, Record] = {}
        self._thread, self.usage = _Thread(), Usage(on_parts)

    def read_boosters(self) -> None:
        """Read the trees of the loaded boosters for dense rows, ahead of their first call."""
        for model in loaded_boosters():
            kind = class_of(model)
            record = self._current_record(model, self._histories.setdefault(kind, History(kind, self._eager)))
            try:
                record.snapshot = record.snapshot or Snapshot(model)
                with checking.check():
                    programs.of_trees(model, "predict", dense_row(model), record.trees)
            except Exception as error:  # noqa: BLE001 - rule 1; a call tries again
                record.why_later = _reason(error)
            self._trim_memory()

    def on_change(self, changed: Any) -> None:
        """Drop the forms of this booster, and of all objects that hold it."""
        for key, record in self._records.copy().items():
            if record.snapshot is not None and id(changed) in record.snapshot.ids:
                self._drop(key)

    def unaccelerated(self, function: Method, *arguments: Any) -> Any:
        """Call a function. The library runs all that it calls in this thread."""
        thread = self._thread.running
        outer, thread.model = thread.model, _EVERY_MODEL
        try:
            return function(*arguments)
        finally:
            thread.model = outer

    def call(self, library: Method, arguments: tuple[Any, ...], keywords: Mapping[str, Any]) -> Any:
        model, thread = arguments[0], self._thread.running
        outer = thread.model
        if outer is model or outer is _EVERY_MODEL or (checking.thread and checking.thread == threading.get_ident()):
            return library(*arguments, **keywords)
        is_plain = len(arguments) == 2 and (not keywords or _NEUTRAL.issuperset(keywords))
        if outer is not None and not is_plain:  # as a forest calls its trees
            return library(*arguments, **keywords)
        entry = self._entries.get((library, type(model))) or self._new_entry(library, model)
        part = entry.part
        part.calls += 1
        if outer is None:
            thread.weight = weight_of(part)
        thread.model, weight = model, thread.weight
        began_s = self.usage.clock_s() if weight else 0.0
        try:
            if not is_plain:
                part.why_not = "it is called with other arguments than its input"
                return library(*arguments, **keywords)
            if entry.is_supported:
                return self._run(entry, model, arguments[1], keywords)
            part.why_not = "it has no compiled form of its own"
            return entry.run(*arguments, **keywords)
        finally:
            thread.model = outer
            if weight:
                self.usage.add_time(part, began_s, weight)

    def _new_entry(self, library: Method, model: Any) -> Entry:
        kind, method = class_of(model), library.__name__
        history, is_supported = History(kind, self._eager), _is_supported(kind, method)
        if is_supported:
            history = self._histories.setdefault(kind, history)
        part = self.usage.part(f"{type(model).__name__}.{method}")
        run = partial(_on_few_threads, library) if library.__module__.startswith("catboost.") else library
        entry = Entry(library, part, history, is_supported, run)
        if len(self._entries) >= ENTRIES_MAX:  # the code keeps defining classes
            self._entries.clear()
        self._entries[library, type(model)] = entry
        return entry

    def _run(self, entry: Entry, model: Any, given: Any, keywords: Mapping[str, Any]) -> Any:
        """Choose the path of a call that may have a form."""
        record = self._records.get(id(model))
        if record is None:
            if entry.history.skips_unknown():
                entry.part.why_not = RELOADED
                return entry.run(model, given, **keywords)
            record = self._new_record(model, entry.history)
        if not record.forms and not record.may_compile():
            is_reloaded = record.calls < CALLS_MIN and record.history.is_reloaded
            entry.part.why_not = record.why_off or (RELOADED if is_reloaded else record.why_later)
            return _without_form(entry, record, model, given, keywords)
        count = count_of(given)
        key = entry.library, type(given), size_class(count)
        route = record.routes.get(key) or _new_route(record, key)
        if (race := route.race) is None:
            if record.work_s < route.retry_s:
                return _without_form(entry, record, model, given, keywords)
        elif race.is_due() and not _adds_in_any_order(model):
            with race.trial(count) as by_library:
                if by_library:
                    return self.unaccelerated(partial(entry.run, **keywords), model, given)
                return self._try_form(entry, route, model, given, keywords)
        elif race.library_wins:
            entry.part.why_not = route.why_not or SLOWER
            return entry.run(model, given, **keywords)
        return self._try_form(entry, route, model, given, keywords)

    def _try_form(self, entry: Entry, route: Route, model: Any, given: Any, keywords: Mapping[str, Any]) -> Any:
        """The compiled path, which may still end in the library."""
        record, part = self._current_record(model, entry.history), entry.part
        try:
            form, rows = self._form(record, entry.library, model, given, keywords)
            race = route.race = route.race or Race(rows.count, form.speedup)
            prepared = form.prepare(model, rows)
        except Exception as error:  # noqa: BLE001 - rule 1
            part.why_not = route.why_not = _reason(error)
            record.postpone(route)
            # With another record, another thread has changed the object.
            if isinstance(error, Mismatch) and self._current_record(model, entry.history) is record:
                record.why_off = str(error)
                self.usage.report_soon()
                self._on_mismatch()
        else:
            part.how, route.why_not = form.how, ""
            part.compiled_calls += 1
            record.repay(race)
            return form.finish(prepared, rows)
        return _without_form(entry, record, model, given, keywords)

    def _current_record(self, model: Any, history: History) -> Record:
        """A new one if the object has changed."""
        if (record := self._records.get(key := id(model))) is not None:
            if record.history is history and (record.snapshot is None or record.snapshot.is_current(model)):
                return record
            self._drop(key)
        return self._new_record(model, history)

    def _new_record(self, model: Any, history: History) -> Record:
        key = id(model)
        record = Record(weakref.ref(model, lambda _: self._drop(key)), history)
        if len(self._records) < OBJECTS_MAX:
            return self._records.setdefault(key, record)
        record.why_off = f"more than {OBJECTS_MAX:,} estimators are in use"
        return record

    def _drop(self, key: int) -> None:
        if (record := self._records.pop(key, None)) is not None:
            record.history.on_end(record)

    def _form(
        self, record: Record, library: Method, model: Any, given: Any, keywords: Mapping[str, Any]
    ) -> tuple[Form, Rows]:
        """Raises Unsupported."""
        if record.why_off:
            raise Unsupported(record.why_off)
        rows, sklearn = rows_of(given), sys.modules.get("sklearn")
        key = library, rows.kind, *keywords.items(), *(sklearn.get_config().values() if sklearn else ())
        if (found := record.forms.get(key)) is None and len(record.forms) >= FORMS_MAX:
            raise Unsupported("it got too many kinds of input")
        if found is None and record.may_compile() and checking.LOCK.acquire(timeout=WAIT_S):
            try:
                if (found := record.forms.get(key)) is None:
                    found = record.forms[key] = self._compile(record, partial(library, **keywords), model, rows)
            finally:
                checking.LOCK.release()
            if self._current_record(model, record.history) is not record:
                raise Unsupported("it changed while it was compiled")
        if not isinstance(found, Form):
            raise Unsupported(found or record.why_later)
        return found, rows

    def _compile(self, record: Record, library: partial[Any], model: Any, rows: Rows) -> Form | str:
        """The form, or why there is none. Raises Postponed."""
        began_s, copies = time.thread_time(), len(record.trees)
        try:
            record.snapshot = record.snapshot or Snapshot(model, ["coef_"] if record.history.kind in LINEAR else ())
            with checking.check():
                return _form_of(library, library.func.__name__, model, rows, record.trees)
        except Postponed as error:
            record.retry_at, record.why_later = 2 * record.calls + 1, str(error)
            raise
        except Exception as error:  # noqa: BLE001 - rule 1: another release of a library has other attributes
            return _reason(error)
        finally:
            if len(record.trees) > copies:
                self._trim_memory()
            took_s = time.thread_time() - began_s
            record.compiled_at_s, record.debt_s = record.work_s, record.debt_s + took_s
            self.usage.exclude(took_s)
            self.usage.report_soon()


def _new_route(record: Record, key: object) -> Route:
    if len(record.routes) >= ROUTES_MAX:
        record.routes.clear()
    return record.routes.setdefault(key, Route())


def _adds_in_any_order(model: Any) -> bool:
    """Whether it is an ensemble with threads, whose last bits may vary in the library."""
    attributes = vars(model)
    return "estimators_" in attributes and attributes.get("n_jobs") not in (None, 1)


def _on_few_threads(catboost: Method, model: Any, given: Any, /, **keywords: Any) -> Any:
    return catboost(model, given, **(catboost_threads(given) | keywords))


def _without_form(entry: Entry, record: Record, model: Any, given: Any, keywords: Mapping[str, Any]) -> Any:
    """Call the library, and count that towards the object's next compilation."""
    began_s = time.perf_counter()
    record.calls += 1
    result = entry.run(model, given, **keywords)
    record.work_s += time.perf_counter() - began_s
    return result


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
