"""Installs a project's packages without a node, into the cache of `idunno try`."""

from __future__ import annotations

import hashlib
import os
from collections.abc import Mapping
from contextlib import AbstractAsyncContextManager
from functools import partial
from pathlib import Path
from typing import Final

from idunno.base.tasks import in_thread
from idunno.models import requirements
from idunno.models.requirements.stored import StoredRequirements
from idunno.sandbox.host import folders
from idunno.sandbox.host.sandboxes import Sandboxes
from idunno.sdfs.core.environment_names import is_wheel
from idunno.worker.environments.progress import Progress
from idunno.worker.environments.provider import Order, Provider
from idunno.worker.environments.wheel_lists import LocalLists
from idunno.worker.hosting.model_code import Provided

CACHE_BYTES_MAX: Final = 20 * 10**9
"""As a node's default."""


def project_environment(
    sandboxes: Sandboxes, files: Mapping[str, str], progress: Progress
) -> AbstractAsyncContextManager[Provided]:
    """`files`: the path of each of the project's files. Raises IdunnoError, OSError."""
    cache = Path(sandboxes.directory)
    provider = Provider(sandboxes, cache, sandboxes.limits._replace(disk_bytes=CACHE_BYTES_MAX), os.environ)
    content = Path(files.get(requirements.NAME, os.devnull)).read_bytes()
    wheels = {os.path.basename(name): path for name, path in sorted(files.items()) if is_wheel(name)}
    stored, digest = StoredRequirements(content), _digest(content, wheels)
    order = Order(
        stored,
        stored.python,
        {name: partial(_link, path) for name, path in wheels.items()},
        lambda name, pythons: LocalLists(provider.installed, cache / f"{digest}-{name}", pythons),
        may_run_onnx=True,  # as a version with fetched files
        progress=progress,
    )
    return provider.held(order)


async def _link(source: str, target: str) -> None:
    await in_thread(folders.link, source, target)


def _digest(content: bytes, wheels: Mapping[str, str]) -> str:
    digest = hashlib.sha256(content)
    for path in wheels.values():
        with open(path, "rb") as file:
            digest.update(hashlib.file_digest(file, "sha256").digest())
    return digest.hexdigest()
