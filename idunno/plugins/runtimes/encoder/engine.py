# Runs texts through an encoder's graph.
#
# Rule 1: texts are sorted by length, and a run has few tokens. So there is little padding, the
#         intermediate values stay in the CPU's cache, and a step is short.
# Rule 2: an output does not depend on the other texts. Dynamic int8 scales by the largest value of
#         a run, so with it each text runs alone.
from __future__ import annotations

from collections.abc import Callable, Generator, Iterator, Sequence
from dataclasses import dataclass
from typing import Final, Generic, TypeVar

import numpy as np
import onnxruntime as ort

from idunno.plugins.runtimes.encoder import bert
from idunno.plugins.runtimes.encoder.settings import HEADS, Settings
from idunno.plugins.runtimes.encoder.tokens import Row, TextTokenizer, Tokens
from idunno.plugins.runtimes.encoder.weights import tensors_in
from idunno.plugins.runtimes.interface import ModelFailed, Setup, Truncation
from idunno.plugins.runtimes.interface.arrays import Array
from idunno.plugins.runtimes.interface.endpoints import ApiError, finish
from idunno.plugins.runtimes.onnx.errors import reason

RUN_TOKENS: Final = 256
"""The limit of padded tokens in one run of several texts, for each thread (bench/RESULTS.md)."""
PADDING_FRACTION: Final = 1 / 24
"""Another run costs about as much as this fraction of its tokens. A text that would add more
padding to the shorter ones starts a new run."""
SPINNING: Final = {"session.intra_op.spin_duration_us": "20", "session.force_spinning_stop": "1"}
"""Threads spin between the operators of a run, which are short. Spinning for longer, or after the
run, would take the cores from the threads that they wait for, and from other models."""
_PROBES: Final = [("A short text.",), ("A longer text, so that the first one is padded when both are in one run.",)]

T = TypeVar("T")


@dataclass(frozen=True, slots=True)
class Encoded(Generic[T]):
    outputs: list[T]
    """For each row."""
    tokens: int
    truncated: list[int]
    """The positions of the rows that were."""


class Engine:
    """Raises ModelFailed."""

    def __init__(self, setup: Setup, settings: Settings) -> None:
        self.tokenizer = TextTokenizer(setup.folder, settings.tokenization)
        self._session, self._pad_id = _session(setup, settings), settings.tokenization.pad_id
        self._inputs = [one.name for one in self._session.get_inputs()]
        # Other exporters give the starts and the ends of answers an output each.
        self._outputs = [one.name for one in self._session.get_outputs()[: 2 if HEADS[settings.task] == "span" else 1]]
        self._is_by_token = HEADS[settings.task] != "sequence"
        if unknown := [name for name in self._inputs if name not in bert.INPUTS]:
            raise ModelFailed(
                f"{settings.weights[0]} needs the input {unknown[0]}: deploy it with --option export=true"
            )
        probes = finish(self.tokenizer.encode(_PROBES))
        with setup.watchdog():
            alone, together = self.run(probes[:1])[0], self.run(probes)[0]
        if alone.ndim != 1 + self._is_by_token or (settings.labels and alone.shape[-1] != len(settings.labels)):
            raise ModelFailed(f"the model's output has the shape {alone.shape}, which does not fit {settings.task}")
        self.width: int = alone.shape[-1]
        if HEADS[settings.task] == "hidden" and settings.hidden_size not in (0, self.width):  # as with a head for words
            raise ModelFailed(
                f"{settings.weights[0]} returns {self.width:,} values for a token, not its hidden state of "
                f"{settings.hidden_size:,}: deploy it with --option export=true"
            )
        # A graph from elsewhere may be quantised too, or see its padding.
        may_share = not settings.is_int8 and np.allclose(alone, together, rtol=1e-4, atol=1e-4)
        self._run_tokens = RUN_TOKENS * setup.threads if may_share else 0

    def encode(
        self, rows: Sequence[Row], reduce: Callable[[Array], T], *, keeps_second: bool = False, forbidding: str = ""
    ) -> Generator[None, None, Encoded[T]]:
        """`reduce` gets the graph's output for one row, without padding. It yields between parts of
        the work. `forbidding`: the request's field that allows no truncation. Raises ApiError."""
        tokens = yield from self.tokenizer.encode(rows, keeps_second=keeps_second)
        truncated = [at for at, one in enumerate(tokens) if one.is_truncated]
        if truncated and forbidding:
            raise ApiError(
                f"input {truncated[0]} has more than the model's {self.tokenizer.tokens_max:,} tokens, and {forbidding} "
                "does not allow the model's truncation: shorten the text, or omit that field",
                code="context_length_exceeded",
                param=forbidding,
            )
        outputs: dict[int, T] = {}
        for run in runs([len(one.ids) for one in tokens], self._run_tokens):
            if outputs:
                yield
            outputs.update(zip(run, map(reduce, self.run([tokens[at] for at in run])), strict=True))
        return Encoded([outputs[at] for at in range(len(rows))], sum(len(one.ids) for one in tokens), truncated)

    def truncation(self, rows_of: Callable[..., Sequence[Row]]) -> Truncation:
        """`rows_of` takes the arguments of `predict`."""

        def count(batch: object, **parameters: object) -> int:
            rows = list(filter(self.tokenizer.may_truncate, rows_of(batch, **parameters)))
            return sum(one.is_truncated for one in finish(self.tokenizer.encode(rows)))

        return Truncation(count, self.tokenizer.tokens_max)

    def run(self, rows: Sequence[Tokens]) -> list[Array]:
        """The graph's output for each row, without padding."""
        ids, mask, types = np.zeros((3, len(rows), max(1, *(len(row.ids) for row in rows))), np.int64)
        ids[:] = self._pad_id
        for at, row in enumerate(rows):
            ids[at, : len(row.ids)], mask[at, : len(row.ids)], types[at, : len(row.ids)] = row.ids, 1, row.types
        feeds = dict(zip(bert.INPUTS, (ids, mask, types), strict=True))
        outputs = self._session.run(self._outputs, {name: feeds[name] for name in self._inputs})
        output = (np.stack(outputs, -1) if outputs[1:] else outputs[0]).astype(np.float32, copy=False)
        return [
            one[: max(1, len(row.ids))] if self._is_by_token else one for one, row in zip(output, rows, strict=True)
        ]


def runs(lengths: Sequence[int], tokens_max: int) -> Iterator[list[int]]:
    """The positions of the rows of each run, shortest first. A long row runs alone."""
    run: list[int] = []
    for at in sorted(range(len(lengths)), key=lengths.__getitem__):
        padding = len(run) * (lengths[at] - lengths[run[-1]]) if run else 0
        if run and ((len(run) + 1) * max(1, lengths[at]) > tokens_max or padding > tokens_max * PADDING_FRACTION):
            yield run
            run = []
        run.append(at)
    if run:
        yield run


def _session(setup: Setup, settings: Settings) -> ort.InferenceSession:
    options = ort.SessionOptions()
    # A run of int8 is too short for several threads. The worker starts a process per core.
    options.intra_op_num_threads, options.inter_op_num_threads = 1 if settings.is_int8 else setup.threads, 1
    options.log_severity_level = 3
    options.enable_mem_pattern = False  # it would keep a plan for each shape
    for name, value in SPINNING.items():
        options.add_session_config_entry(name, value)
    model: str | bytes = str(setup.folder / settings.weights[0])
    if settings.bert is not None:
        tensors = tensors_in(setup.folder, settings.weights)
        model = bert.write(
            settings.bert, tensors, HEADS[settings.task], is_int8=settings.is_int8, on_gpu=setup.to_gpu is not None
        )
        options.add_session_config_entry("session.model_external_initializers_file_folder_path", str(setup.folder))
    try:
        session = ort.InferenceSession(model, options, providers=["CPUExecutionProvider"])
        return session if setup.to_gpu is None else setup.to_gpu(session, model, options, has_probes=True)
    except Exception as error:
        raise ModelFailed(f"{settings.weights[0]} cannot be loaded: {reason(error, str(setup.folder))}") from error
