# idunno/node/services/user_code.py: all by which a node runs the code of users: its sandboxes, and
# the packages of models.
from __future__ import annotations

from pathlib import Path
from typing import Final

from idunno.coordinator.machine.machine import Machine
from idunno.node.directory.config import NodeConfig, parse_size
from idunno.node.services.model_setups import ModelSetups
from idunno.sdfs.client.file_client import FileClient
from idunno.wire.calls import Peers, Registrar
from idunno.worker.code_of_models import CodeOfModels
from idunno.worker.environments.environments import Environments
from idunno.worker.sandbox.limits import Limits
from idunno.worker.sandboxes import Sandboxes

MEMORY_PERCENT: Final = 80
"""Of what the node may use, for one process: a model that is tried alone must leave the node
some."""
ROWS_BYTES: Final = 500 * 10**6
"""What a process may take beyond `model_memory`, for the rows that it computes."""


def node_sandboxes(directory: Path, config: NodeConfig, memory_bytes: int) -> Sandboxes:
    memory = memory_bytes * MEMORY_PERCENT // 100
    if config.model_memory:
        memory = parse_size("model_memory", config.model_memory) + ROWS_BYTES
    limits = Limits(memory, parse_size("sandbox_disk", config.sandbox_disk))
    return Sandboxes(str(directory), limits, is_on=config.sandbox)


class UserCode:
    """`sandboxes`: None in a simulated world, whose models bring no code."""

    def __init__(
        self,
        config: NodeConfig,
        sandboxes: Sandboxes | None,
        machine: Machine,
        files: FileClient,
        peers: Peers,
        server: Registrar,
    ) -> None:
        self.of_models = CodeOfModels()
        if sandboxes is not None:
            bytes_max = parse_size("environments_disk", config.environments_disk)
            self.of_models = Environments(sandboxes, files, machine, bytes_max=bytes_max)
        ModelSetups(config.name, machine, peers, server, self.of_models.progress)
