# The agent's interface to models with their own code and packages. environments/ implements it.
from __future__ import annotations

import asyncio
from collections.abc import Sequence
from contextlib import AbstractAsyncContextManager, AbstractContextManager, nullcontext
from typing import NamedTuple

from idunno.base.errors import ModelFailed
from idunno.coordinator.state_machine.schema.records import ModelFile
from idunno.models.hosted.network import NetworkSupport
from idunno.sandbox.host.environment import NODES_OWN, Environment
from idunno.scheduler.core.common.messages import Assignment
from idunno.worker.core.process_spec import Fetched, Network


class Unresolvable(ModelFailed):
    """A model's requirements are at fault, not this worker."""


class LacksPython(ModelFailed):
    """This worker cannot get the model's interpreter. Another one may have it."""


class Provided(NamedTuple):
    """A version's environment on this worker."""

    environment: Environment = NODES_OWN
    why_python: str = ""  # as in Signature; "": its process is not the model's, or there is no real one


class ModelCode:
    """The default: all models run with the node's own packages."""

    unconfined = ""
    """Why this worker has no sandbox; "": it has one."""
    network_support = NetworkSupport()

    async def admit(self, assignment: Assignment) -> None:
        """Raises ModelFailed if the version has a container that this node does not run."""

    def environment(
        self, assignment: Assignment, files: Sequence[ModelFile], is_first: asyncio.Event
    ) -> AbstractAsyncContextManager[Provided]:
        """The model's Python and packages, kept until the context exits. `is_first` is set when
        this worker need not wait for another to resolve them.

        Raises IdunnoError if the model must not or cannot run here."""
        return nullcontext(Provided())

    def image(self, assignment: Assignment, files: Sequence[ModelFile]) -> AbstractAsyncContextManager[str]:
        """As `environment`, for the id of its container's image; "": it has no container."""
        return nullcontext("")

    def fetched(
        self, assignment: Assignment, files: Sequence[ModelFile]
    ) -> AbstractAsyncContextManager[Fetched | None]:
        """As `environment`, for its fetched files; None: it has none."""
        return nullcontext()

    async def network(self, assignment: Assignment, files: Sequence[ModelFile]) -> Network | None:
        """None: the model's processes have none. Raises IdunnoError, as `environment` does."""
        return None

    def granted_network(self, assignment: Assignment, ports: tuple[int, ...]) -> AbstractContextManager[Network | None]:
        """As `network`, for a version with ports. Its processes must end before the context."""
        return nullcontext()

    async def check_start(self) -> None:
        """Raises DiskFailed unless the disk can take a new process."""

    async def check_stop_and_start(self, copied: str, written_bytes: int, *, has_caches: bool) -> None:
        """As `check_start`, before a process is stopped for the new one. `copied`: the folder of
        which that gets a copy, or "". `written_bytes`: what its load may write again."""

    def progress(self, model: str, version: int) -> str:
        """What is being done for the packages of the model; "": nothing."""
        return ""
