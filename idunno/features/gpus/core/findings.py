"""What `doctor` and `models` say about GPUs."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Final

from idunno.features.doctor.api import Finding
from idunno.features.gpus.core.steps import OF_CONTAINERS, OF_ONNX, ContainerTrial, Step
from idunno.models.hosted.devices import CardHolder, DeviceUse, Gpu

_GENERATE: Final = "`sudo nvidia-ctk cdi generate --output=/var/run/cdi/nvidia.yaml`"
_SEND: Final = "if that does not help, send the report"
_CONTAINER_ADVICE: Final = {
    Step.DISCOVERY: "correct that, and run this again",
    Step.CDI_FILE: "correct that, which needs no restart",
    Step.CONTAINER: f"see the findings on containers, or renew the CDI file with {_GENERATE}; {_SEND}",
    Step.LIBRARY: f"renew the CDI file with {_GENERATE}; {_SEND}",
    Step.DRIVER: f"check that `nvidia-smi` works, and renew the CDI file with {_GENERATE}; {_SEND}",
}


def described(use: DeviceUse) -> str:
    return (
        f"{use.name}{', a software device,' * use.is_software} runs {use.operators_on_device:,} of "
        f"{use.operators:,} operators; outputs differ from the CPU's by {use.difference:.1g} of their largest value"
    )


def about(gpu: Gpu | None, versions: Mapping[str, str]) -> tuple[str, ...]:
    """The first lines of a report."""
    if gpu is None:
        return _lines(versions)
    files = " ".join(gpu.files) or "none"
    return _lines({**versions, "device": gpu.device.name, "driver": gpu.driver, "device files": files})


def passed(node: str, use: DeviceUse) -> Finding:
    text = f"with a tiny model, {described(use)}"
    return Finding("gpus", "ok", f"{use.id}: {text}", node=node, report=_outcome("", OF_ONNX, None, text))


def failed(node: str, gpu: Gpu | None, step: Step, error: str) -> Finding:
    text = error if f"{step.label} failed" in error else f"{step.label} failed: {error}"
    advice = (
        "correct that, and run this again; if it persists, restart the node"
        if step is Step.DISCOVERY
        else "look the step up in `idunno docs labels-and-gpus`"
    )
    named = text if gpu is None else _named(gpu, text)
    return Finding("gpus", "problem", named, advice, node, _outcome("", OF_ONNX, step, text))


def of_container(node: str, gpu: Gpu, trial: ContainerTrial, *, runs_onnx: bool) -> Finding:
    """A node that runs ONNX models may not be meant for containers, so it gets only a warning."""
    if trial.error:
        level, advice = "warning" if runs_onnx else "problem", _CONTAINER_ADVICE[trial.step]
        text = f"for a container, {trial.step.label} failed: {trial.error}"
    else:
        level, advice = "ok", ""
        text = "in a container, the driver starts and shows only this card"
        text += "" if runs_onnx else "; ONNX models would need cuda_packages in node.toml"
    outcome = _outcome("container ", OF_CONTAINERS, trial.step if trial.error else None, text)
    return Finding("gpus", level, _named(gpu, text), advice, node, (*_lines(trial.facts), *outcome))


def reserved(node: str, gpu: Gpu, holders: Sequence[CardHolder]) -> Finding:
    names = ", ".join(f"{holder.model} version {holder.version}" for holder in holders)
    text = f"not tried, because it is reserved by {names}"
    return Finding("gpus", "ok", _named(gpu, text), node=node, report=("result: not tried, because it is reserved",))


def _named(gpu: Gpu, text: str) -> str:
    return f"{gpu.device.name} ({gpu.device.id}): {text}"


def _outcome(prefix: str, steps: Sequence[Step], failed_step: Step | None, result: str) -> tuple[str, ...]:
    steps = steps if failed_step is None else steps[: steps.index(failed_step)]
    return _lines({f"{prefix}steps passed": ", ".join(steps) or "none", f"{prefix}result": result})


def _lines(report: Mapping[str, str]) -> tuple[str, ...]:
    return tuple(f"{name}: {text}" for name, text in report.items())
