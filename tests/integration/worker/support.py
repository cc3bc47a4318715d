# A worker that resolves and installs requirements, with a file store in memory.
from __future__ import annotations

import hashlib
from pathlib import Path
from types import SimpleNamespace

from idunno.base.errors import Conflict, NotFound
from idunno.coordinator.state_machine.machine import ClusterStateMachine
from idunno.coordinator.state_machine.schema.records import Block, ModelFile
from idunno.sandbox.host.sandboxes import Sandboxes
from idunno.worker.environments.environments import Environments
from idunno.worker.environments.progress import Progress


class Store:
    def __init__(self):
        self.named, self.blocks = {}, {}

    def file(self, path, content):
        block = hashlib.sha256(content).hexdigest()
        self.blocks[block] = content
        return ModelFile(path, path, 1, len(content), (Block(block, len(content)),))

    async def fetch(self, blocks, sink, **_):
        await sink(0, self.blocks[blocks[0].block])

    async def put(self, source, name, *, size, if_version, **_):
        versions = self.named.setdefault(name, [])
        if if_version not in (None, len(versions)):
            raise Conflict(name)
        versions.append(bytes(await source(size)))
        return SimpleNamespace(version=len(versions))

    async def get(self, name, sink, **_):
        if not self.named.get(name):
            raise NotFound(name)
        await sink(0, self.named[name][-1])
        return SimpleNamespace(version=len(self.named[name]))


def worker(folder, store, *, is_on=True, **settings):
    variables = {"PIP_CONFIG_FILE": "/dev/null", "HOME": str(folder), "UV_PYTHON_DOWNLOADS": "never"}
    variables |= {**(settings or {"PIP_NO_INDEX": "1"})}
    return Environments(
        Sandboxes(str(folder), is_on=is_on), store, ClusterStateMachine(), bytes_max=10**9, variables=variables
    )


async def installed(environments, files):
    async with environments.held(files, Progress()) as provided:
        return sorted(path.name for path in Path(provided.environment.folder).iterdir())
