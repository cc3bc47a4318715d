# Records rows that a model has answered, and replays such records, in the model process.
#
# Rule 1: a token bucket limits the recording. A call that finds it empty costs one comparison.
# Rule 2: a record holds an input file, so that a version with other inputs reads it as it would
#         read a request.
# Rule 3: recording never fails a request. Rows that cannot be recorded leave an empty record.
from __future__ import annotations

import base64
import dataclasses
import io
import json
import math
import re
from collections import Counter
from collections.abc import Callable, Iterator, Mapping, Sequence
from functools import cached_property
from typing import Any, Final, TypeAlias

import msgspec
import numpy as np

from idunno.base.errors import InvalidArgument, TooLarge
from idunno.features.drift.runner import output_cells
from idunno.features.replay.core import EXCEPTIONS, OTHER, PARAMETER, SANDBOX, UNREADABLE
from idunno.inputs.common.rows import Budget, Origin
from idunno.inputs.formats import open_bytes
from idunno.inputs.tables.frames import Frame
from idunno.inputs.tensors.feeds import Group, feeds, origin_of
from idunno.ipc.control import Replayed
from idunno.ipc.inference import ROWS_MAX
from idunno.ipc.replay_page import HOME_PAGE, RECORD_BYTES_MAX, Record, ReplayPage
from idunno.models import parameters
from idunno.models.hosted import link_advice
from idunno.models.signature import BYTES, TEXT, Signature, TensorSpec, takes_raw
from idunno.runner.adapters.code_errors import SANDBOX_HINT
from idunno.runner.batching.batched_model import BatchedModel
from idunno.runner.health.path import HealthPath
from idunno.runner.interface.model import BatchRejected, CallContext, Model, Rejected, Resized

BURST: Final = 200
"""The tokens in a full bucket. It gains one a second. A record costs one for each row, or
for each TOKEN_BYTES or TOKEN_S if that is more."""
TOKEN_BYTES: Final = 16 * 1024
"""So a burst fits the ring."""
TOKEN_S: Final = 0.005
"""So recording takes at most half a percent of the time."""
PIECE_ROWS: Final = 8
"""The most independent rows in one record. A replay can stop only between records."""
EXACT_PIXELS_MAX: Final = 512 * 512
PIXELS_MAX: Final = 1920 * 1080
"""A larger image is scaled down, so that it fits a record."""
TOLERANCE: Final = 1e-4
"""The relative difference of float32 outputs that another batch size may cause."""
_INTEGER: Final = re.compile(r"-?[0-9]+")

Digest: TypeAlias = str | list[float | None] | None
"""A row's label, or else its first numbers. None: it is not compared."""
Outputs: TypeAlias = Callable[[int], Mapping[str, Any]]


class _Call(msgspec.Struct, frozen=True, array_like=True):
    """The content of a record."""

    file: bytes
    params: dict[str, Any]
    digests: list[Digest]
    whole: bool  # the rows belong together
    names: list[str] = []  # of the outputs
    origin: Origin | None = None  # of the input that the rows came from, which `file` does not show


def _digest(outputs: Mapping[str, Any], signature: Signature) -> Digest:
    cells = output_cells(outputs, signature.labels).values()
    label = "" if signature.probes else next((cell for cell in cells if isinstance(cell, str)), "")  # a vector has none
    return label or [cell for cell in cells if not isinstance(cell, str)]


# -- recording -------------------------------------------------------------------------------------


class _Rows:
    """The rows of a batch that are chosen for records."""

    def __init__(self, group: Group, places: Sequence[int]) -> None:
        self.group, self._places = group, places

    def file(self, signature: Signature, places: list[int]) -> tuple[bytes, bool]:
        """Some of them as an input file, and whether it holds them exactly."""
        if len(places) < len(self._places) and self._table is not None:
            return _arrow_file(self._table.take([self._places.index(place) for place in places])), True
        return _file(signature, self.group, places)

    @cached_property
    def _table(self) -> Any:
        """Those of a DataFrame are converted at once, which takes hardly longer than for one."""
        rows = next(iter(self.group.rows.values()))
        return _typed_table(rows[self._places]) if isinstance(rows, Frame) else None


class Recorder:
    def __init__(self, page: ReplayPage, now_s: Callable[[], float]) -> None:
        self._page, self._now_s = page, now_s
        self._next_s = -math.inf  # when the bucket has a token again

    def saw(self, context: CallContext, group: Group, outputs: Outputs) -> None:
        """An Observer."""
        now_s = self._now_s()
        if now_s < self._next_s:
            return
        self._next_s = max(self._next_s, now_s - BURST + 1)
        count, policy = group.count, context.policy
        if policy.whole:
            is_recorded = self._record(context, _Rows(group, range(count)), range(count), outputs, whole=True)
            if is_recorded or policy.rows_interact:  # other rows may well be independent
                return
        wanted = min(count, int(now_s - self._next_s) + 1)
        places, step = [i * count // wanted for i in range(wanted)], 1
        rows = _Rows(group, places)
        while places and now_s >= self._next_s:
            piece, places, before_s = places[:step], places[step:], self._next_s
            self._record(context, rows, piece, outputs, whole=False)
            step = PIECE_ROWS if self._next_s - before_s < PIECE_ROWS + len(piece) else 1

    def _record(
        self, context: CallContext, chosen: _Rows, places: Sequence[int], outputs: Outputs, *, whole: bool
    ) -> bool:
        """Returns False if the rows cannot be recorded."""
        signature, began_s, rows, content = context.signature, self._now_s(), 0, b""
        try:
            _check_size(len(places), ROWS_MAX)
            answered = {place: found for place in places if (found := outputs(place))}
            if len(answered) < (len(places) if whole else 1):
                return True
            file, is_exact = chosen.file(signature, list(answered))
            digests = [_digest(found, signature) if is_exact else None for found in answered.values()]
            names = list(output_cells(next(iter(answered.values())), signature.labels))
            call = msgspec.msgpack.encode(
                _Call(file, dict(context.params), digests, whole, names, origin_of(chosen.group.shared))
            )
            _check_size(len(call))
            rows, content = len(digests), call
            self._page.put(Record(began_s, rows, content))
        except Exception:  # noqa: BLE001 - rule 3: a deploy reports the empty record
            self._page.put(Record(began_s, 0, b""))
        finally:
            tokens = max(rows, 1, len(content) // TOKEN_BYTES, (self._now_s() - began_s) // TOKEN_S)
            self._next_s = min(self._next_s + tokens, began_s + BURST)
        return rows > 0


def _check_size(size: int, most: int = RECORD_BYTES_MAX) -> None:
    if size > most:
        raise TooLarge("these rows do not fit a record")


def _file(signature: Signature, group: Group, places: list[int]) -> tuple[bytes, bool]:
    """These rows as an input file, and whether it holds them exactly."""
    specs = signature.inputs
    if takes_raw(signature):
        picked = group.rows[specs[0].name][places]
        if isinstance(picked, Frame):
            typed = _typed_table(picked)
            return _table(picked.records()) if typed is None else _arrow_file(typed), True
        if specs[0].type != BYTES:
            return _table(picked.tolist()), True
        files = [_as_file(value) for value in picked]
        return _table([{"b64": base64.b64encode(file).decode()} for file, _ in files]), all(one for _, one in files)
    _check_size(sum(array[:1].nbytes for array in group.rows.values()) * len(places))
    arrays = {name: array[places] for name, array in group.rows.items()}
    if any(spec.batch_axis is None or spec.columns or spec.type == TEXT for spec in specs):
        arrays |= {name: np.stack([array] * len(places)) for name, array in group.shared.items()}
        return _table([_row(specs, arrays, at) for at in range(len(places))]), True
    out = io.BytesIO()
    if len(specs) == 1:
        np.save(out, arrays[specs[0].name], allow_pickle=False)
    else:
        np.savez(out, **arrays)
    return out.getvalue(), True


def _row(specs: Sequence[TensorSpec], arrays: Mapping[str, Any], at: int) -> object:
    """An object by column or input. A sole input without columns is its bare value."""
    row: dict[str, object] = {}
    for spec in specs:
        part = arrays[spec.name][at : at + 1]
        cells = part.reshape(-1).tolist() if spec.columns or part.size == 1 else part.tolist()
        for name, cell in zip(spec.columns or (spec.name,), cells, strict=True):
            row[name] = None if spec.type == TEXT and (cell == spec.missing or cell != cell) else cell
    return row if len(specs) > 1 or specs[0].columns else row[specs[0].name]


def _as_file(value: Any) -> tuple[bytes, bool]:
    """A file or a decoded image as a file, and whether nothing is lost. PNG would be too slow."""
    if isinstance(value, bytes):
        _check_size(len(value))
        return value, True
    out, pixels = io.BytesIO(), value.width * value.height
    if pixels <= EXACT_PIXELS_MAX:
        value.save(out, "BMP")
    else:
        value.reduce(math.ceil(math.sqrt(pixels / PIXELS_MAX))).save(out, "JPEG")
    return out.getvalue(), pixels <= EXACT_PIXELS_MAX


def _table(rows: list[Any]) -> bytes:
    try:
        return json.dumps(rows).encode()  # unlike msgspec, it keeps NaN, and refuses dates and bytes
    except TypeError:
        import pyarrow

        return _arrow_file(pyarrow.Table.from_pylist(rows))


def _typed_table(frame: Frame) -> Any:
    """With the types of the whole input, which a few rows may not show. None if Arrow would change
    the cells."""
    import pyarrow

    try:
        table = pyarrow.Table.from_pandas(frame.to_pandas(), preserve_index=frame.index is not None)
    except (pyarrow.ArrowException, OverflowError):  # a column has cells of several types
        return None
    if table.column_names != list(frame.columns) or any(map(pyarrow.types.is_nested, table.schema.types)):
        return None
    for at, field in enumerate(table.schema):
        if pyarrow.types.is_null(field.type):  # a text column whose cells are all missing
            table = table.set_column(at, field.name, table.column(at).cast(pyarrow.string()))
    return table


def _arrow_file(table: Any) -> bytes:
    import pyarrow

    out = io.BytesIO()
    with pyarrow.ipc.new_file(out, table.schema) as writer:
        writer.write_table(table)
    return out.getvalue()


# -- replaying -------------------------------------------------------------------------------------


def replay(model: BatchedModel, content: bytes) -> Replayed:
    """Run a record. The process must serve nothing else."""
    if content == HOME_PAGE:
        app = model.inner.web
        return Replayed(
            {OTHER: 1} if app and HealthPath(app, "/", tuple(link_advice.current.served_at)).is_broken() else {}
        )
    call = msgspec.msgpack.decode(content, type=_Call)
    count = len(call.digests)
    try:
        params = parameters.bind(model.signature.parameters, call.params)
    except InvalidArgument:
        return Replayed({PARAMETER: count})
    try:
        groups = _read(call.file, call.origin, count, model.signature)
    except InvalidArgument:
        return Replayed({UNREADABLE: count})
    digests: dict[int, Digest] = {}
    names: set[str] = set()

    def observe(context: CallContext, group: Group, outputs: Outputs) -> None:
        signature = context.signature
        digests.update((index, _digest(outputs(at), signature)) for at, index in enumerate(group.indices))
        names.update(name for at in range(len(group.indices)) for name in output_cells(outputs(at), signature.labels))

    context = model.context(params=params, observer=observe)
    errors = dict.fromkeys(set(range(count)).difference(*(group.indices for group in groups)), UNREADABLE)
    for group in groups:
        errors.update(_failures(model, group, context, may_split=not call.whole))
    differing = [old for at, old in enumerate(call.digests) if at not in errors and _differ(old, digests.get(at))]
    if not errors and not names.issuperset(call.names):  # a client would miss that output
        return Replayed({}, 0, count)
    labels = sum(isinstance(old, str) for old in differing)
    return Replayed(dict(Counter(errors.values())), labels, len(differing) - labels)


def _read(content: bytes, origin: Origin | None, count: int, signature: Signature) -> list[Group]:
    """The valid rows. Raises InvalidArgument."""
    with open_bytes(content, "json", signature) as source:
        if source.count() != count:
            raise InvalidArgument("this version divides the input into other rows")
        groups, first = list[Group](), 0
        while first < count:
            chunk = dataclasses.replace(source.read(first, count, Budget()), origin=origin)
            found, _ = feeds(chunk, signature)
            groups += [Group([first + i for i in group.indices], group.rows, group.shared) for group in found]
            first += len(chunk.ids)
        return groups


def _failures(model: Model, group: Group, context: CallContext, *, may_split: bool) -> Iterator[tuple[int, str]]:
    """Each row that fails, with the type of its error."""
    try:
        errors = model.run(group, context).errors
    except Resized:
        return
    except BatchRejected as error:
        errors = {0: Rejected("", error.reason)}
    if not errors:
        return
    if may_split and len(group.indices) > 1:  # they may be of different requests
        for at, index in enumerate(group.indices):
            row = Group([index], group.slice(at, at + 1).rows, group.shared)
            yield from _failures(model, row, context, may_split=False)
        return
    failure = errors[min(errors)]
    reason = failure.reason if isinstance(failure, Rejected) else failure.error
    named = (word for word in re.findall(r"\w+(?=:| \(|$)", reason) if word in EXCEPTIONS)
    kind = SANDBOX if SANDBOX_HINT in reason else next(named, OTHER)
    yield from ((index, kind) for index in group.indices)


def _as_numbers(digest: Digest) -> Digest:
    return [float(digest)] if isinstance(digest, str) and _INTEGER.fullmatch(digest) else digest


def _differ(old: Digest, new: Digest) -> bool:
    if type(old) is not type(new):  # an integer counts as a label, but equals its float
        old, new = _as_numbers(old), _as_numbers(new)
    if isinstance(old, list) and isinstance(new, list) and len(old) == len(new):
        return not np.allclose(np.array(old, float), np.array(new, float), TOLERANCE, equal_nan=True)
    return None not in (old, new) and old != new
