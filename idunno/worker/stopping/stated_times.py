"""The times that a version's files state. The process reads them too, and reports their errors."""

from __future__ import annotations

import asyncio
from pathlib import Path

from idunno.base.errors import InvalidArgument
from idunno.models import model_toml
from idunno.models.kinds.run_files import RunFiles


async def load_timeout_s(folder: str) -> float | None:
    try:
        return (await asyncio.to_thread(model_toml.of_folder, Path(folder))).load_timeout_s
    except InvalidArgument, OSError:
        return None


async def stop_grace_s(folder: str) -> float:
    try:
        container = await asyncio.to_thread(lambda: RunFiles.in_folder(Path(folder)).launch.container)
    except InvalidArgument, OSError:
        return 0.0
    return container.stop_grace_s if container else 0.0
