# idunno/worker/runtimes/onnx.py: ONNX models on the CPU, by onnxruntime.
#
# Rule 1: the model's contract says which axis of each input and output is the queries, and whether
#         they may run together. A model with a fixed number of queries gets exactly that many in
#         each run. If there are too few, the last one is repeated.
# Rule 2: a chunk is one run of the session. If its rows have different shapes (an input with open
#         axes), each shape is one run.
# Rule 3: files besides the model (external data) are read only inside the model's folder:
#         onnxruntime checks it.
from __future__ import annotations

import math
import mmap
import os
import threading
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from copy import copy
from typing import Any, Final

import msgspec
import numpy as np
import onnxruntime as ort

from idunno.base.errors import InvalidArgument, ModelFailed
from idunno.models.contract import TEXT, Contract, Port
from idunno.models.onnx_categories import categories_known
from idunno.worker.inputs.rows import Array, Bad, Chunk
from idunno.worker.protocol import one_line
from idunno.worker.runtimes import (
    CHUNK_BYTES,
    Answered,
    BatchRejected,
    Watcher,
    batch_proof,
    named_outputs,
    onnx_memory,
    onnx_notes,
    outputs,
    rejections,
)
from idunno.worker.runtimes.onnx_contract import TYPES, Argument, contract_of, in_rows, with_right_labels
from idunno.worker.runtimes.onnx_errors import reason
from idunno.worker.runtimes.onnx_session import open_session
from idunno.worker.tensors import first_feeds
from idunno.worker.tensors.feeds import Group, feeds

ROWS_MAX: Final = 4_096
"""In one run, however small the rows are: their answers are Python values for a moment, about 1 KB
each. More of them leave the processor's cache, and take a quarter longer."""
FILE_BYTES_MAX: Final = 8 * 1024 * 1024
"""Of a file beside the model that may say something about it. The largest tokenizers have more, and
say nothing."""
FILES: Final = (".toml", ".json", ".txt", ".yaml", ".yml")
DECIDING: Final = 16
"""Real queries that are run both ways at once, while it is not known whether they may run
together."""

_QUIET: Final = ort.RunOptions()
"""A failed run is told by its exception. onnxruntime would write it to stderr as well, and a batch
may be tried a thousand times (rejections.py)."""
_QUIET.log_severity_level = 4


class OnnxModel:
    """A session on one model file. Implements runtimes.Model.

    `contract`: what an earlier load of this version has settled. Without one it is made here.
    """

    watcher: Watcher | None = None

    def __init__(self, folder: str, threads: int, contract: Contract | None = None, *, prove: bool = True) -> None:
        self._folder, self._path = folder, _model_file(folder)
        path = self._path
        name = os.path.basename(path)
        options = onnx_memory.session_options()
        options.intra_op_num_threads = threads
        options.log_severity_level = 3  # errors only: users need no warnings of the optimizer
        # Threads that spin after a run would take the cores from the other models of this machine.
        options.add_session_config_entry("session.intra_op.allow_spinning", "0")
        try:
            self._session = open_session(path, options)
        except Exception as error:
            raise ModelFailed(f"{name} cannot be loaded: {reason(error, folder)}") from error
        self._names = [output.name for output in self._session.get_outputs()]
        self._measured: frozenset[str] = frozenset()
        if contract is None or contract.batched is None:
            takes = self._session.get_inputs()
            arguments = takes, self._session.get_outputs(), _small_files(folder), _categories(path, takes)
            made, self._measured = contract_of(*arguments)
            if contract is None:
                contract = self._proved(made, self._measured) if prove else batch_proof.unproved(made)
                if contract.batched is False and made.batched is None:
                    other, measured = contract_of(*arguments, second=True)
                    if other.inputs != made.inputs and (proved := self._proved(other, measured)).batched:
                        contract = proved
                if contract.batch > 1 and made.batched is None:
                    if _scales_together(path):
                        why = "numbers are scaled by the largest of a run, so neighbours would change answers"
                        contract = msgspec.structs.replace(contract, batched=False, why=why)
                    elif contract.batched is False:
                        one, _ = contract_of(*arguments, whole=True)
                        if not one.batch:
                            why = f"a run answers one query: {contract.why}"
                            contract = msgspec.structs.replace(one, batched=False, why=why)
                contract = with_right_labels(contract)
        self.contract = contract
        row_bytes = sum(map(_row_bytes, contract.inputs))
        batch = contract.batch or 1
        self.rows_max = max(1, min(ROWS_MAX, CHUNK_BYTES // row_bytes) // batch) * batch

    @property
    def signature(self) -> str:
        batch = self.contract.batch
        rows = f" ({batch} rows a run)" if batch else ""
        return f"{', '.join(map(str, self.contract.inputs))} -> {', '.join(self._names)}{rows}"

    def predict(self, chunk: Chunk, rules: str) -> list[Answered | Bad]:
        first = not rules and first_feeds.fits(self.contract)
        groups, bad = (first_feeds.feeds if first else feeds)(chunk, self.contract)
        if not groups and (rows := in_rows(self.contract, len(bad))) is not None:
            model = copy(self)
            model.contract = rows
            return model.predict(chunk, rules)
        if groups and groups[0].places == range(len(chunk.ids)):  # the usual case, in less time
            return self.answer(groups[0])
        answers: list[Answered | Bad] = [Bad("was not answered")] * len(chunk.ids)
        for place, error in bad.items():
            answers[place] = Bad(one_line(error.error))
        for group in groups:
            for place, answer in zip(group.places, self.answer(group), strict=True):
                answers[place] = answer
        return answers

    def note(self, read: Callable[[], Chunk]) -> str:
        with _mapped(self._path) as view:
            return onnx_notes.note(view, self.contract, read)

    def answer(self, group: Group) -> list[Answered | Bad]:
        """The answers to a group's queries."""
        answers: list[Answered | Bad] = []
        count = len(group.places)

        def answer(first: int, last: int) -> list[object]:
            rows = {name: array[first:last] for name, array in group.rows.items()}
            return self._answers(rows, group.whole, last - first)

        while len(answers) < count:
            first = len(answers)
            last = count
            if self.contract.batched is None:
                last = min(first + DECIDING, count)
                self._decide({name: array[first:last] for name, array in group.rows.items()}, group.whole)
            step = (self.contract.batch or last - first) if self.contract.batched else 1
            for at in range(first, last, step):
                answers += rejections.each(answer, at, min(at + step, last))
        if self.watcher is not None:
            self.watcher(self.contract, group, lambda row: named_outputs(self.contract, answers[row]))
        return answers

    def tensors(self, group: Group) -> list[Array | list[Any]]:
        count = len(group.places)
        if self.contract.batched is None:
            self._decide({name: array[:DECIDING] for name, array in group.rows.items()}, group.whole)
        step = (self.contract.batch or count) if self.contract.batched else 1
        parts: list[list[Array | list[Any]]] = []
        for first in range(0, count, step):
            rows = {name: array[first : first + step] for name, array in group.rows.items()}
            last = min(step, count - first)
            results, ran = self._run(rows, group.whole, last), self.contract.batch or last
            ports = self.contract.outputs
            parts.append([outputs.by_row(one, port, ran)[:last] for one, port in zip(results, ports, strict=True)])
        columns = parts[0]
        if len(parts) > 1:
            columns = [[value for part in column for value in part] for column in zip(*parts, strict=True)]
        if self.watcher is not None:
            self.watcher(
                self.contract,
                group,
                lambda row: {port.name: one[row] for port, one in zip(ports, columns, strict=True)},
            )
        return columns

    def free_memory(self) -> None:
        onnx_memory.free_unused()

    # -- running ------------------------------------------------------------------------------------------------------

    def _answers(self, rows: Mapping[str, Array], whole: Mapping[str, Array], count: int) -> list[object]:
        results = self._run(rows, whole, count)
        ran = self.contract.batch or count
        ports = self.contract.outputs
        each = outputs.values if not self.contract.top_k else self._labelled
        listed = [each(result, port, ran)[:count] for result, port in zip(results, ports, strict=True)]
        if len(listed) == 1:
            return listed[0]
        if len(listed) == 2:  # mostly a label and its probabilities: a quarter of the time
            (one, other), (values, others) = self._names, listed
            return [{one: value, other: more} for value, more in zip(values, others, strict=True)]
        return [dict(zip(self._names, together, strict=True)) for together in zip(*listed, strict=True)]

    def _labelled(self, result: Any, port: Port, rows: int) -> list[Any]:
        return outputs.best(outputs.parts(result, port, rows), port, self.contract)

    def _run(
        self,
        rows: Mapping[str, Array],
        whole: Mapping[str, Array],
        count: int,
        options: ort.RunOptions = _QUIET,
    ) -> list[Any]:
        """The outputs of a run, as onnxruntime gives them. Raises BatchRejected."""
        given = {}
        for port in self.contract.inputs:
            if port.batch_axis is None:
                given[port.name] = whole[port.name]
                continue
            array = rows[port.name]
            if count < self.contract.batch:
                array = np.concatenate([array, np.repeat(array[-1:], self.contract.batch - count, axis=0)])
            if port.batch_axis != 0:
                array = np.moveaxis(array, 0, port.batch_axis)
            given[port.name] = np.ascontiguousarray(array)
        try:
            return self._session.run(self._names, given, options)  # type: ignore[no-any-return]
        except Exception as error:
            raise BatchRejected(count, reason(error, self._folder)) from error

    # -- whether queries may run together -----------------------------------------------------------------------------

    def _proved(self, made: Contract, measured: frozenset[str]) -> Contract:
        """The contract after made-up queries were tried. Raises InvalidArgument if model.toml says
        what cannot be."""
        self.contract = made  # for `_run`
        options = ort.RunOptions()
        options.log_severity_level = 4  # that made-up queries fail is no error
        timer = threading.Timer(batch_proof.PROOF_S, setattr, (options, "terminate", True))

        def run(rows: Mapping[str, Array], whole: Mapping[str, Array], count: int) -> list[Any]:
            try:
                return self._run(rows, whole, count, options)
            except ModelFailed:
                if options.terminate:
                    raise batch_proof.OutOfTime from None
                raise

        timer.start()
        try:
            proved = batch_proof.prove(made, run, measured, time.perf_counter)
        finally:
            timer.cancel()
        if made.batched is None:
            return proved
        if made.batched and (lost := [port.name for port in proved.outputs if port.batch_axis is None]):
            raise InvalidArgument(
                f"model.toml: batch is true, but {', '.join(lost)} has no axis for queries: name it (batch_axis), or "
                "leave batch out"
            )
        return msgspec.structs.replace(proved, batched=made.batched, why=made.why)

    def _decide(self, rows: Mapping[str, Array], whole: Mapping[str, Array]) -> None:
        """Let real queries decide, before they are answered. Those that the model rejects alone have
        no say."""
        try:
            self._compare(rows, whole, range(max(map(len, rows.values()))))
        except BatchRejected:
            good = [at for at in range(max(map(len, rows.values()))) if self._takes(rows, whole, at)]
            if good:
                self._compare(rows, whole, good)

    def _compare(self, rows: Mapping[str, Array], whole: Mapping[str, Array], places: Sequence[int]) -> None:
        # If there is only one, a second one of the same shows the outputs' axes.
        chosen = list(places) * (2 if len(places) == 1 else 1)
        rows = {name: array[chosen] for name, array in rows.items()}
        self.contract = batch_proof.compare(self.contract, self._run, rows, whole, measured=self._measured)

    def _takes(self, rows: Mapping[str, Array], whole: Mapping[str, Array], at: int) -> bool:
        try:
            self._run({name: array[at : at + 1] for name, array in rows.items()}, whole, 1)
        except BatchRejected:
            return False
        return True


def _scales_together(path: str) -> bool:
    """Whether the model is quantized by the numbers of each run (`quantize_dynamic`)."""
    with open(path, "rb") as file, mmap.mmap(file.fileno(), 0, access=mmap.ACCESS_READ) as content:
        return content.find(b"DynamicQuantizeLinear") >= 0


def _categories(path: str, inputs: Sequence[Argument]) -> Mapping[str, frozenset[str]]:
    """By input of text those that the model knows."""
    texts = [one.name for one in inputs if TYPES.get(one.type) == TEXT]
    if not texts:
        return {}
    with _mapped(path) as view:
        return categories_known(view, texts)


@contextmanager
def _mapped(path: str) -> Iterator[memoryview]:
    with (
        open(path, "rb") as file,
        mmap.mmap(file.fileno(), 0, access=mmap.ACCESS_READ) as content,
        memoryview(content) as view,
    ):
        yield view


def _row_bytes(port: Port) -> int:
    """The size of one query's part. An open axis counts as 224, the side of a common image."""
    item = 8 if port.type == TEXT else np.dtype(port.type).itemsize
    return max(1, item) * math.prod(224 if n is None else max(1, n) for n in port.row_shape)


def _small_files(folder: str) -> dict[str, bytes]:
    """The files beside the model that may say something about it."""
    found = {}
    for entry in os.scandir(folder):
        if entry.name.endswith(FILES) and entry.is_file() and entry.stat().st_size <= FILE_BYTES_MAX:
            with open(entry.path, "rb") as file:
                found[entry.name] = file.read()
    return found


def _model_file(folder: str) -> str:
    """The model in its folder: model.onnx, or otherwise the only .onnx file. Raises ModelFailed."""
    names = sorted(name for name in os.listdir(folder) if name.endswith(".onnx"))
    if "model.onnx" in names:
        names = ["model.onnx"]
    if len(names) != 1:
        found = f"has {len(names)} .onnx files" if names else "has no .onnx file"
        raise ModelFailed(f"the model's folder {found}: name the one to load model.onnx")
    return os.path.join(folder, names[0])
