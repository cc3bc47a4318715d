"""The signature and the batching of a model that declares its tensors, as ONNX does."""

from __future__ import annotations

import threading
import time
from abc import abstractmethod
from collections.abc import Mapping, Sequence
from typing import Any

from msgspec.structs import replace

from idunno.base.errors import InvalidArgument, ModelFailed
from idunno.inputs.tensors.feeds import Group
from idunno.models import model_toml
from idunno.models.batching import Mode, Reason
from idunno.models.kinds.interface import Setup
from idunno.models.signature import DESCRIPTION_CHARACTERS_MAX, TEXT, Signature
from idunno.runner.batching import synthetic
from idunno.runner.batching.invariance import Check
from idunno.runner.batching.one_call import call_raw, in_signature_order
from idunno.runner.interface.model import CallContext, SelfDescribing, Unit
from idunno.runner.interface.signature import TYPES, Argument, metadata_files, signature_of, validate_labels


class GraphModel(SelfDescribing):
    """A subclass runs the graph, and describes it, also during `__init__`."""

    def __init__(self, setup: Setup, inputs: Sequence[Argument], outputs: Sequence[Argument]) -> None:
        self.setup, self._inputs, self._outputs = setup, inputs, outputs
        if setup.signature is None or not setup.signature.batching.is_decided:
            self.unknown_axes = self._declared()[1]

    @abstractmethod
    def categories(self, texts: Sequence[str]) -> Mapping[str, frozenset[str]]:
        """The known categories of each of these text inputs."""

    @abstractmethod
    def description(self) -> str:
        """What the graph's author has written about it."""

    @abstractmethod
    def scales_together(self) -> bool:
        """Whether it is quantized by the values of each batch (`quantize_dynamic`)."""

    @abstractmethod
    def interrupt(self, is_wanted: bool) -> None:
        """Make the current run and later ones fail, or let them run again. Any thread calls it."""

    def may_divide(self, context: CallContext) -> bool:
        """Whether these are independent rows of a job, on the first axis of each array."""
        policy = context.policy
        if context.unit is not Unit.CHUNK or policy.mode is not Mode.TOGETHER or policy.size:
            return False
        is_moved = any(spec.batch_axis for spec in context.signature.inputs)
        return set(policy.axes) == {0} and not is_moved

    def adopt(self, stored: Signature) -> Signature:
        policy = stored.batching
        if policy.merged is None:
            stored = stored.with_batching(replace(policy, merged=policy.mode is not Mode.ALONE))
        if stored.image is not None and (options := self.setup.settings.get("image")):
            stated = model_toml.of_folder(self.setup.folder).image
            stored = replace(
                stored, picture=replace(stored.image, **{key: options[key] for key in options.keys() - stated})
            )
        task = self.setup.settings.get("task")  # it was exported from a repository
        return replace(stored, task=task, source=self.setup.source) if task else stored

    def describe(self) -> Signature:
        """Raises InvalidArgument if model.toml contradicts the model, or must settle a doubt."""
        declared, unknown_axes = self._declared()
        if unsure := declared.sources.get("missing"):
            raise InvalidArgument(
                f"{unsure}, so it is not known which stands for a missing string: name that in the model's .toml "
                'file, as in `missing = "nan"`, or write `missing = ""` if none does'
            )
        signature = self._checked(declared, unknown_axes) if self.setup.prove else synthetic.after_crash(declared)
        if not declared.batching.is_decided:
            signature = self._with_other_axes(signature, declared)
        return replace(validate_labels(signature), description=self.description()[:DESCRIPTION_CHARACTERS_MAX])

    def _with_other_axes(self, signature: Signature, declared: Signature) -> Signature:
        """If rows seem to interact, the first axis may not be the batch axis."""
        if signature.batching.mode is Mode.ALONE:
            other, unknown_axes = self._declared(second_axis=True)
            if other.inputs != declared.inputs and (checked := self._checked(other, unknown_axes)).batching.is_batched:
                signature = checked
        policy = signature.batching
        if policy.size > 1 and self.scales_together():
            why = "dynamic quantization scales by the largest value of a batch, so rows would interact"
            return signature.with_batching(policy.decide(Mode.ALONE, Reason.OTHER, why))
        if policy.size > 1 and policy.mode is Mode.ALONE and not (one := self._declared(no_axis=True)[0]).batching.size:
            why = f"a call takes one row: {policy.explanation}"
            return one.with_batching(one.batching.decide(Mode.ALONE, Reason.OTHER, why))
        return signature

    def _declared(self, *, second_axis: bool = False, no_axis: bool = False) -> tuple[Signature, frozenset[str]]:
        texts = [one.name for one in self._inputs if TYPES.get(one.type) == TEXT]
        files, categories = metadata_files(self.setup.folder), self.categories(texts) if texts else {}
        return signature_of(self._inputs, self._outputs, files, categories, second_axis=second_axis, no_axis=no_axis)

    def _checked(self, declared: Signature, unknown_axes: frozenset[str]) -> Signature:
        """After the check on synthetic rows."""
        context, is_late = CallContext(declared, declared.batching), threading.Event()

        def stop() -> None:
            is_late.set()
            self.interrupt(True)

        def run(rows: Group) -> list[Any]:
            try:
                with self.setup.watchdog():
                    return in_signature_order(call_raw(self, rows, context), declared.outputs, rows.count)
            except ModelFailed:
                if is_late.is_set():
                    raise synthetic.OutOfTime from None
                raise

        # A graph keeps nothing from run to run, so unlike code it can be stopped without harm.
        timer = threading.Timer(synthetic.CHECK_S, stop)
        timer.start()
        try:
            policy = synthetic.check_synthetic(declared, Check(declared.outputs, run, time.perf_counter, unknown_axes))
        finally:
            timer.cancel()
            timer.join()
            self.interrupt(False)
        return synthetic.with_verdict(declared, policy)
