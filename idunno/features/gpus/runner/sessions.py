"""Moves a model's session to the process's GPU, and proves that it computes there as on the CPU."""

from __future__ import annotations

import math
import os
import re
import sys
from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Any, Final

import numpy as np

from idunno.base.errors import ModelFailed
from idunno.base.malloc import give_back_free_memory
from idunno.base.text import one_line
from idunno.features.gpus.core.steps import Step
from idunno.features.gpus.runner.backend import backend_named
from idunno.features.gpus.runner.comparison import differences
from idunno.models.hosted.devices import DeviceUse, Gpu
from idunno.runner.batching.batched_model import BatchedModel
from idunno.runner.batching.one_call import call_raw
from idunno.runner.batching.synthetic import sample_rows
from idunno.runner.signatures.example import example_of, with_example

DIFFERENCE_MAX: Final = 0.01
"""Of an output's largest value. Rounding to float16 stays below it, and a wrong kernel does not."""
COPIES: Final = ("MemcpyFromHost", "MemcpyToHost")
MAIN_WORK: Final = re.compile("MatMul|Gemm|Conv|Attention|Einsum|LSTM|GRU|RNN|TreeEnsemble|Classifier|Regressor")
"""In the types of operators. A device that only scales the input of these does not run a model."""


@contextmanager
def _step(step: Step) -> Iterator[None]:
    sys.stderr.write(f"{step.label}\n")  # for the error of a crash or a timeout
    try:
        yield
    except Exception as error:
        raise ModelFailed(f"{step.label} failed: {error}") from error


class GpuSession:
    """Takes the place of an InferenceSession. While `is_comparing`, each run is also the CPU's.
    `tables`: by input, the length of the table in which its values are looked up."""

    def __init__(self, on_gpu: Any, on_cpu: Any, tables: Mapping[str, int], *, is_comparing: bool) -> None:
        self._tables = tables
        self._on_gpu, self._on_cpu = on_gpu, on_cpu
        self.get_inputs, self.get_outputs = on_gpu.get_inputs, on_gpu.get_outputs
        self.is_comparing = is_comparing
        self.differences: list[float] = []
        self._error = ""  # of rows that the CPU has run
        self._good_feeds: dict[str, Any] | None = None

    def run(self, names: list[str], feeds: dict[str, Any], options: Any = None) -> Any:
        self._check(feeds)
        if self.is_comparing:
            return self._compare(names, feeds, options)
        if self._on_cpu is not None:  # the batch-invariance check has no time to compile kernels for each shape
            return self._on_cpu.run(names, feeds, options)
        try:
            return self._on_gpu.run(names, feeds, options)
        except Exception:
            self._exit_if_lost()
            raise

    def conclude(self) -> float:
        """Drop the CPU's session, and return the largest difference. Raises ModelFailed."""
        self.is_comparing, self._on_cpu = False, None
        if self._error:
            raise ModelFailed(f"rows that run on the CPU fail on the device: {self._error}")
        if not self.differences:
            raise ModelFailed("its rows gave no output to compare: name a file of real rows as `example` in model.toml")
        if (largest := max(self.differences)) > DIFFERENCE_MAX:
            how = (
                f"by {largest:.1%} of their largest value" if math.isfinite(largest) else "in a shape, a label or a NaN"
            )
            raise ModelFailed(
                f"the outputs differ from the CPU's {how}: deploy it with `--device cpu`, or, if synthetic rows do not "
                "suit it, name a file of real rows as `example` in model.toml"
            )
        return largest

    def _check(self, feeds: dict[str, Any]) -> None:
        """A GPU would turn these values into plausible outputs: its Relu makes 0 of NaN."""
        for name, values in feeds.items():
            if values.dtype.kind == "f" and not np.isfinite(values).all():
                raise ValueError(f"{name} has a missing or infinite value, which a model on a GPU does not take")
            if (length := self._tables.get(name)) and ((values < -length) | (values >= length)).any():
                raise ValueError(f"{name} has an index outside the model's table of {length:,} rows")

    def _compare(self, names: list[str], feeds: dict[str, Any], options: Any) -> Any:
        expected = self._on_cpu.run(names, feeds, options)
        try:
            got = self._on_gpu.run(names, feeds, options)
        except Exception as error:  # noqa: BLE001 - `conclude` raises it; the caller would blame the rows
            self._error = str(error)
            return expected
        self.differences += differences(expected, got)
        self._good_feeds = self._good_feeds or feeds
        return got

    def _exit_if_lost(self) -> None:
        """After a reset of the device, or some errors of CUDA, only a new process can use it."""
        try:
            if self._good_feeds is not None:
                self._on_gpu.run(None, self._good_feeds)
        except Exception as error:  # noqa: BLE001 - the node reports this line
            sys.stderr.write(f"the GPU fails rows that it has run before: {error}\n")
            os._exit(1)


class GpuLoad:
    """One load: pass `move` as `Setup.to_gpu`, then `verify`. Everything raises ModelFailed."""

    def __init__(self, gpu: Gpu) -> None:
        self._backend = backend_named(gpu.device.backend)
        self._session: GpuSession | None = None
        self._unchecked: list[str] = []
        self._on_device, self._on_cpu = Counter[str](), Counter[str]()  # operators by type
        with _step(Step.DEVICE_FILES):
            for path in gpu.files:
                os.close(os.open(path, os.O_RDWR))
        with _step(Step.DRIVER):
            seen = self._backend.start_driver()
            if [device.id for device in seen] != [gpu.device.id]:
                names = ", ".join(f"{device.name} ({device.id})" for device in seen) or "no device"
                raise ModelFailed(f"the process must see only {gpu.device.id}, but sees {names}")
            self._device = seen[0]
            self._used_before = self._backend.used_bytes(self._device)
        with _step(Step.PROVIDER):
            self._backend.load_provider()

    def move(
        self,
        on_cpu: Any,
        model: str | bytes,
        options: Any,
        *,
        tables: Mapping[str, int] | None = None,
        lookups: Sequence[str] = (),
        has_probes: bool = False,
    ) -> GpuSession:
        """`lookups`: the nodes whose indices `tables` does not cover, and only the CPU checks.
        `has_probes`: the kind runs realistic rows of its own while it loads."""
        with _step(Step.SESSION):
            options.add_session_config_entry("session.record_ep_graph_assignment_info", "1")
            on_gpu = self._backend.open_session(model, options, list(filter(None, lookups)))
            self._unchecked = list(lookups)
            if self._backend.PROVIDER not in on_gpu.get_providers():
                raise ModelFailed(f"onnxruntime fell back to the CPU: {self._backend.FALLBACK_ADVICE}")
            self._count_operators(on_gpu)
        self._session = GpuSession(on_gpu, on_cpu, tables or {}, is_comparing=has_probes)
        return self._session

    def _count_operators(self, session: Any) -> None:
        for part in session.get_provider_graph_assignment_info():
            counts = self._on_device if part.ep_name == self._backend.PROVIDER else self._on_cpu
            counts.update(node.op_type for node in part.get_nodes() if node.op_type not in COPIES)
            if counts is self._on_cpu:
                checked = {node.name for node in part.get_nodes() if node.name}
                self._unchecked = [name for name in self._unchecked if name not in checked]
        types = [*self._on_device, *self._on_cpu]
        main = list(filter(MAIN_WORK.search, types)) or types
        if self._on_device.keys().isdisjoint(main):
            raise ModelFailed(
                f"onnxruntime fell back to the CPU, since {self._device.name} runs none of the model's main operators "
                f"({', '.join(main[:5])}): deploy it with `--device cpu`"
            )

    def verify(self, model: BatchedModel, folder: Path) -> DeviceUse:
        with _step(Step.COMPARISON):
            if (session := self._session) is None:
                raise ModelFailed("the model has not used the device: deploy it with `--device cpu`")
            session.is_comparing = True
            if (example := example_of(folder)) is not None:
                with_example(model, example)
            elif not session.differences:
                _run_synthetic(model)
            difference = session.conclude()
        model.free_memory()  # of the CPU's session, before the worker measures the process
        give_back_free_memory()
        before, after = self._used_before, self._backend.used_bytes(self._device)
        return DeviceUse(
            self._device.id,
            self._device.name,
            operators_on_device=self._on_device.total(),
            operators=self._on_device.total() + self._on_cpu.total(),
            left_to_cpu=one_line(", ".join(f"{count} {name}" for name, count in self._on_cpu.most_common())),
            unchecked_lookups=len(self._unchecked),
            difference=difference,
            is_software=self._device.is_software,
            memory_bytes=0 if before is None or after is None else max(0, after - before),
        )


def _run_synthetic(model: BatchedModel) -> None:
    """In two sizes, if the model takes several: a GPU chooses its kernels by shape."""
    accepted = 0
    for rows in sample_rows(model.signature):
        try:
            call_raw(model.inner, rows, model.context())
        except ModelFailed:  # the CPU rejects rows of this length
            continue
        if (accepted := accepted + 1) == 2:
            return
