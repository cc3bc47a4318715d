# idunno/worker/runtimes/batch_proof.py: finds out whether the neighbours of a query change its
# answer, and which axis of the outputs is the queries.
#
# Rule 1: each query is run alone, then with the others, then with much larger ones. Equal answers
#         prove that queries may run together. Answers that differ as much when a query is run alone
#         again are random, and nobody can tell the difference.
# Rule 2: made-up queries are tried when a model is loaded. If they cannot be run, or have all the
#         same answer, they prove nothing, and the first real queries decide before they are
#         answered.
# Rule 3: where a run takes a fixed number of rows, they are queries unless they hang together.
# Rule 4: the proof never fails a deployment, and takes at most PROOF_S.
from __future__ import annotations

import math
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass
from functools import cached_property
from typing import Any, Final, TypeAlias

import msgspec
import numpy as np

from idunno.base.errors import InvalidArgument, ModelFailed
from idunno.models.contract import TEXT, UNTRIED, Contract, Port
from idunno.worker.inputs.rows import Array
from idunno.worker.runtimes import CHUNK_BYTES
from idunno.worker.runtimes.outputs import parts
from idunno.worker.tensors.values import type_of

PROOF_S: Final = 2.0
QUERIES: Final = 8
TOLERANCE: Final = 1e-3
"""Of an output's largest value. Rows of one matrix are summed in another order than a single
one."""
TOLERANCE_HALF: Final = 1e-2
"""For float16."""
ALIKE: Final = 1e-5
"""Of the largest value, too. Answers that differ by less decide nothing."""
TRIALS: Final = 6
"""Of fixed numbers of rows with other neighbours. Whole numbers are often alike by chance."""
LENGTHS: Final = (4, 32, 224, 1)
"""For open axes, until the model takes one: small sequences, small pictures, usual pictures."""

Arrays: TypeAlias = Mapping[str, Array]
Run: TypeAlias = Callable[[Arrays, Arrays, int], list[Any]]
"""Runs queries: rows by input, values without a batch axis, and their number. Raises
ModelFailed."""


class OutOfTime(BaseException):
    """A run was stopped because the time for the proof is over. A model's own `except Exception`
    lets it pass."""


@dataclass(frozen=True)
class _Seen:
    """An output of the same queries, alone and in runs with others."""

    port: Port
    alone: list[Any]
    together: list[list[Any]]

    @property
    def alike(self) -> bool:
        return all(_same(self.alone[0], one, ALIKE * self._largest) for one in self.alone[1:])

    @property
    def moved(self) -> bool:
        """Whether a neighbour changes an answer."""
        return not all(map(self.is_alone, self.together))

    def is_alone(self, run: Sequence[Any]) -> bool:
        """Whether the first answers of a run are those of the queries alone."""
        return all(map(self._same, self.alone, run))

    def _same(self, one: Any, other: Any) -> bool:
        part = TOLERANCE_HALF if self.port.type == "float16" else TOLERANCE
        return _same(one, other, part * self._largest)

    @cached_property
    def _largest(self) -> float:
        return max(map(_largest, self.alone))


def compare(
    contract: Contract,
    run: Run,
    rows: Arrays,
    whole: Arrays,
    crowd: Arrays | None = None,
    measured: Collection[str] = (),
) -> Contract:
    """The contract with what some queries decide.

    `rows`: the queries, two or more; `crowd`: larger ones; `measured`: the outputs whose batch axis
    the model's signature does not show. Raises ModelFailed if the queries cannot be run alone.
    """
    count = len(next(iter(rows.values())))
    singles = [{name: array[at : at + 1] for name, array in rows.items()} for at in range(count)]
    alone = [run(one, whole, 1) for one in singles]
    extra = [run({name: array[:1] for name, array in crowd.items()}, whole, 1)] if crowd else []
    runs: list[tuple[list[Any], int]] = []
    failure = ""
    try:
        runs.append((run(rows, whole, count), count))
        if crowd:
            both = {name: np.concatenate([array, crowd[name]]) for name, array in rows.items()}
            size = len(next(iter(both.values())))
            runs.append((run(both, whole, size), size))
    except ModelFailed as error:
        failure = str(error)
    sizes = [*((results, 1) for results in (*alone, *extra)), *runs]
    seen = []
    for at, port in enumerate(contract.outputs):
        axis = _axis(port, [(results[at], size) for results, size in sizes], measure=port.name in measured)
        port = msgspec.structs.replace(port, batch_axis=axis)
        ones = [parts(results[at], port, 1)[0] for results in alone]
        seen.append(_Seen(port, ones, [parts(results[at], port, size) for results, size in runs]))
    contract = msgspec.structs.replace(contract, outputs=tuple(one.port for one in seen))
    if failure:
        return _decided(contract, False, failure)
    again: list[list[Any]] = []
    for at, one in enumerate(seen):
        if not one.moved:
            continue
        if one.port.batch_axis is None:
            return _decided(contract, False, f"{one.port.name} belongs to the whole run, not to a query")
        again = again or [run(single, whole, 1) for single in singles]
        if one.is_alone([parts(results[at], one.port, 1)[0] for results in again]):
            return _decided(contract, False, f"{one.port.name} of a query changes with the other queries of a run")
    if again:
        return _decided(contract, True, "answers are random")
    if all(one.alike for one in seen):
        return _decided(contract, None, "all answers so far are alike")
    return _decided(contract, True, "queries have the same answers alone and together")


def _decided(contract: Contract, batched: bool | None, why: str) -> Contract:
    return msgspec.structs.replace(contract, batched=batched, why=why)


def _axis(port: Port, results: Sequence[tuple[Any, int]], *, measure: bool) -> int | None:
    """The axis that has the number of queries in every run: the declared one, if it does."""
    dimensions = min(len(_shape(result)) for result, _ in results)
    places = range(dimensions) if measure else (() if port.batch_axis is None else (port.batch_axis,))
    for axis in places:
        if axis < dimensions and all(_shape(result)[axis] == size for result, size in results):
            return axis
    return None


def _shape(result: Any) -> tuple[int, ...]:
    return np.shape(result) if isinstance(result, np.ndarray) else (len(result),) if isinstance(result, list) else ()


# -- comparing answers -----------------------------------------------------------------------------


def _same(one: Any, other: Any, tolerance: float) -> bool:
    if isinstance(one, dict):
        return (
            isinstance(other, dict)
            and one.keys() == other.keys()
            and all(_same(one[k], other[k], tolerance) for k in one)
        )
    if isinstance(one, list):
        return (
            isinstance(other, list)
            and len(one) == len(other)
            and all(_same(a, b, tolerance) for a, b in zip(one, other, strict=True))
        )
    if isinstance(other, dict | list):
        return False
    first, second = np.asarray(one), np.asarray(other)
    if first.shape != second.shape:
        return False
    if first.dtype.kind != "f" or second.dtype.kind != "f":
        return bool(np.all(first == second))
    return bool(np.allclose(first, second, rtol=0, atol=tolerance, equal_nan=True))


def _largest(value: Any) -> float:
    """The largest finite number in a part of an output."""
    if isinstance(value, dict | list):
        return max(map(_largest, value.values() if isinstance(value, dict) else value), default=0.0)
    array = np.asarray(value)
    if array.dtype.kind != "f":
        return 0.0
    finite = np.abs(array[np.isfinite(array)])
    return float(finite.max()) if finite.size else 0.0


# -- made-up queries -------------------------------------------------------------------------------


def prove(contract: Contract, run: Run, measured: Collection[str], clock: Callable[[], float]) -> Contract:
    """The contract with what made-up queries decide. Raises nothing that they may cause."""
    if all(port.batch_axis is None for port in contract.inputs):
        return unproved(contract)
    ends, failure = clock() + PROOF_S, ""
    for made in _guesses(contract):
        try:
            run(made.queries(1), made.shared(), 1)
            started = clock()  # the first run of a session takes longer
            run(made.queries(1), made.shared(), 1)
            return _proved(contract, run, made, measured, (ends - clock()) / max(clock() - started, 1e-6))
        except OutOfTime:
            failure = "they take too long"
            break
        except ModelFailed as error:
            failure = failure or str(error)
    return unproved(contract, f"{UNTRIED}: {failure}"[:300])


def after_a_death(contract: Contract) -> Contract:
    """The contract of a load without made-up queries, because these may have killed a process."""
    return unproved(contract, f"{UNTRIED}: the first process that loaded the model died")


def unproved(contract: Contract, why: str = "no queries were made up") -> Contract:
    """The contract if nothing was tried. A fixed number of queries is taken at its word."""
    if all(port.batch_axis is None for port in contract.inputs):
        return _decided(contract, False, "the inputs have no axis for queries: a run answers one")
    if contract.batch:
        return _decided(contract, True, f"a run takes exactly {contract.batch}")
    return _decided(contract, None, why)


def as_said(made: Contract, proved: Contract) -> Contract:
    """`proved`, unless model.toml has said in `made` whether queries run together. Raises
    InvalidArgument if it says what cannot be."""
    if made.batched is None:
        return proved
    if made.batched and (lost := [port.name for port in proved.outputs if port.batch_axis is None]):
        raise InvalidArgument(
            f"model.toml: batch is true, but {', '.join(lost)} has no axis for queries: name it (batch_axis), or "
            "leave batch out"
        )
    return msgspec.structs.replace(proved, batched=made.batched, why=made.why)


def _proved(contract: Contract, run: Run, made: _Made, measured: Collection[str], affordable: float) -> Contract:
    """`affordable`: so many runs of one query are possible in the time left."""
    if contract.batch:
        return _fixed(contract, run, made, measured)
    size = sum(array.nbytes for array in made.queries(1).values())
    for count, crowded, cost in ((QUERIES, True, 5), (QUERIES // 2, True, 5), (2, True, 5), (2, False, 2)):
        if count * cost < affordable and 2 * count * size <= CHUNK_BYTES:
            rows, whole = made.queries(count), made.shared()
            crowd = made.queries(count, scale=100) if crowded else None
            return compare(contract, run, rows, whole, crowd, measured)
    return _decided(contract, None, "a run is too large to be tried")


def _fixed(contract: Contract, run: Run, made: _Made, measured: Collection[str]) -> Contract:
    """A run takes a fixed number of queries, so none can be run alone."""
    ports = contract.outputs
    if measured:
        runs = [run(made.queries(contract.batch, scale), made.shared(), contract.batch) for scale in (0, 1, 100)]
        ports = tuple(
            msgspec.structs.replace(
                port, batch_axis=_axis(port, [(one[at], contract.batch) for one in runs], measure=port.name in measured)
            )
            for at, port in enumerate(ports)
        )
    contract = msgspec.structs.replace(contract, outputs=ports)
    if contract.batch > 1 and (name := _hangs_together(contract, run, made)):
        return _decided(contract, False, f"{name} of a row changes with the other rows of a run, or with its place")
    return unproved(contract)


def _hangs_together(contract: Contract, run: Run, made: _Made) -> str:
    """The first output in which a row changes if it gets other neighbours and another place. "":
    there is none."""
    count, whole = contract.batch, made.shared()
    trials = TRIALS if made.size * count * TRIALS <= CHUNK_BYTES else 2
    rows, others = made.queries(count), made.queries(count * trials, scale=100)
    first = run(rows, whole, count)
    for trial in range(trials):
        kept = range(trial % 2, count, 2)  # the others are replaced, and all move on by one place
        mixed = {name: array[trial * count : (trial + 1) * count].copy() for name, array in others.items()}
        for name, array in mixed.items():
            array[kept] = rows[name][kept]
        moved = run({name: np.roll(array, 1, axis=0) for name, array in mixed.items()}, whole, count)
        for at, port in enumerate(contract.outputs):
            before, after = parts(first[at], port, count), parts(moved[at], port, count)
            seen = _Seen(port, [before[place] for place in kept], [])
            if seen.is_alone([after[(place + 1) % count] for place in kept]):
                continue
            again = parts(run(rows, whole, count)[at], port, count)
            if seen.is_alone([again[place] for place in kept]):  # else answers are random
                return port.name
    return ""


@dataclass(frozen=True, slots=True)
class _Made:
    """Makes up queries, always the same ones."""

    contract: Contract
    length: int  # of open axes
    digits: bool  # texts are numbers

    @property
    def size(self) -> int:
        """The bytes of one query."""
        return sum(math.prod(self._lengths(port)) * type_of(port).itemsize for port in self.contract.inputs)

    def queries(self, count: int, scale: float = 1) -> dict[str, Array]:
        """`count` queries. The first of several is all zeros: a detector finds nothing there."""
        rng = np.random.default_rng(0)
        rows = {}
        for port in self.contract.inputs:
            if port.batch_axis is not None:
                rows[port.name] = self._values(port, (count, *self._lengths(port)), rng, scale)
                if port.type != TEXT and count > 1 and scale == 1:
                    rows[port.name][0] = 0
        return rows

    def shared(self) -> dict[str, Array]:
        """The values of inputs without a batch axis."""
        whole = [port for port in self.contract.inputs if port.batch_axis is None]
        return {
            port.name: np.full(self._lengths(port), "1" if port.type == TEXT else 1, type_of(port)) for port in whole
        }

    def _lengths(self, port: Port) -> tuple[int, ...]:
        lengths = [self.length if length is None else length for length in port.row_shape]
        rule = self.contract.picture
        if port.meaning == "picture" and rule is not None and rule.layout in ("CHW", "HWC"):
            channel = -3 if rule.layout == "CHW" else -1
            if port.row_shape[channel] is None:
                lengths[channel] = 3
        return tuple(lengths)

    def _values(self, port: Port, shape: tuple[int, ...], rng: np.random.Generator, scale: float) -> Array:
        dtype = type_of(port)
        if dtype.kind == "O":
            numbers = rng.integers(0, 99, shape)
            texts = numbers.astype(str) if self.digits else np.char.add("w", numbers.astype(str))
            if scale > 1 and not self.digits:  # shorter texts may be padded to these
                texts = np.char.add(texts, " and more" * 8)
            return texts.astype(object)
        if dtype.kind == "f":
            return (scale * rng.normal(size=shape)).astype(dtype)
        return rng.integers(0, 256 if port.meaning == "picture" and port.type == "uint8" else 2, shape).astype(dtype)


def _guesses(contract: Contract) -> Iterator[_Made]:
    """Ways to make up queries, until the model takes one."""
    ports = contract.inputs
    for digits in (False, True) if any(port.type == TEXT for port in ports) else (False,):
        for length in LENGTHS if any(None in port.row_shape for port in ports) else LENGTHS[:1]:
            made = _Made(contract, length, digits)
            if length == LENGTHS[0] or made.size <= CHUNK_BYTES:  # with four open axes 224 would be 10 GB
                yield made
