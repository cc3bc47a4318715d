"""What `doctor` and `models` say about GPUs."""

from __future__ import annotations

from collections.abc import Mapping

from idunno.features.doctor.api import Finding
from idunno.features.gpus.core.steps import Step
from idunno.models.hosted.devices import DeviceUse, Gpu


def described(use: DeviceUse) -> str:
    return (
        f"{use.name}{', a software device,' * use.is_software} runs {use.operators_on_device:,} of "
        f"{use.operators:,} operators; outputs differ from the CPU's by {use.difference:.1g} of their largest value"
    )


def passed(node: str, gpu: Gpu, use: DeviceUse, versions: Mapping[str, str]) -> Finding:
    text = f"with a tiny model, {described(use)}"
    return Finding("gpus", "ok", f"{use.id}: {text}", node=node, report=_report(gpu, list(Step), text, versions))


def failed(node: str, gpu: Gpu | None, step: Step, error: str, versions: Mapping[str, str]) -> Finding:
    text = error if f"{step.label} failed" in error else f"{step.label} failed: {error}"
    report = _report(gpu, list(Step)[: list(Step).index(step)], text, versions)
    if gpu is not None:
        text = f"{gpu.device.name} ({gpu.device.id}): {text}"
    advice = (
        "correct that, and restart the node"
        if step is Step.DISCOVERY
        else "look the step up in `idunno docs labels-and-gpus`"
    )
    return Finding("gpus", "problem", text, advice, node, report)


def _report(gpu: Gpu | None, steps: list[Step], result: str, versions: Mapping[str, str]) -> tuple[str, ...]:
    report = dict(versions)
    if gpu is not None:
        report |= {"device": gpu.device.name, "driver": gpu.driver, "device files": " ".join(gpu.files) or "none"}
    report |= {"steps passed": ", ".join(steps) or "none", "result": result}
    return tuple(f"{name}: {text}" for name, text in report.items())
