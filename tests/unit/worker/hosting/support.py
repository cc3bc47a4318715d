# A worker with more models than memory.
from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

from idunno.models.signature import Signature
from tests.support.worker import assigned_models, until
from tests.unit.worker.support import Processes, World, world

NEED = 100_000_000
"""What a process of the test needs, and more: needs are rounded up."""


@asynccontextmanager
async def full_world(
    folder: Path, processes: Processes, models: str, room_for: int, **config: Any
) -> AsyncIterator[World]:
    """A worker that holds these models, one letter each, and may have so many of them loaded."""
    processes.signature, processes.memory_bytes = Signature("onnx", (), (), batched=True), NEED
    async with world(folder, processes, model=False, memory_bytes=int(NEED * 1.15) * room_for, **config) as w:
        assignments = []
        for name in models:
            (folder / name).mkdir()
            (folder / name / "model.onnx").write_bytes(name.encode())
            assignments.append(w.files.model(name, folder / name))
            w.scheduler.assign(*assignments)
            await until(lambda name=name: bool(w.scheduler.polls) and (name, 1) in w.scheduler.polls[-1].ready)
        yield w


def states(w: World) -> dict[str, str]:
    return {model: state for model, _, state in assigned_models(w.agent)}
