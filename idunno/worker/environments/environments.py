# Gives each model on a worker what it needs beyond its files: packages, an image, a network.
#
# Rule 1: a worker without a sandbox does not run the code of a user who is not an admin.
from __future__ import annotations

import asyncio
import logging
import os
from collections.abc import AsyncIterator, Awaitable, Callable, Collection, Mapping, Sequence
from contextlib import (
    AbstractAsyncContextManager,
    AbstractContextManager,
    asynccontextmanager,
    nullcontext,
)
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Final
from weakref import WeakValueDictionary

from idunno.base.errors import IdunnoError, InvalidArgument, ModelFailed
from idunno.base.tasks import is_set_within
from idunno.coordinator.state_machine.machine import ClusterStateMachine
from idunno.coordinator.state_machine.schema.records import ModelFile
from idunno.models import objects, requirements
from idunno.models.hosted.web import WEB
from idunno.models.kinds import kind, upstream
from idunno.models.requirements.python_choice import ANY_PYTHON, PythonChoice
from idunno.models.requirements.stored import StoredRequirements
from idunno.sandbox.host.environment import OWN_INTERPRETER
from idunno.sandbox.host.limits import CACHE_MARGIN, DISK_QUOTA_MIN, DISK_RESERVE
from idunno.sandbox.host.sandboxes import Sandboxes
from idunno.scheduler.core.common.messages import Assignment
from idunno.scheduler.state.unconfined import is_trusted, refusal
from idunno.sdfs.client.file_client import FileClient, appending_to
from idunno.sdfs.core.environment_names import (
    ENVIRONMENTS,
    PACKAGE_CACHE,
    WHEEL_LISTS,
    environment_folder,
    is_wheel,
)
from idunno.worker.core.process_spec import Fetched, Network
from idunno.worker.environments.choosing import NODES_PYTHON
from idunno.worker.environments.granted_network import GrantedNetwork
from idunno.worker.environments.progress import Progress
from idunno.worker.environments.provider import Order, Provider
from idunno.worker.environments.upstream_access import network_for, settings_file
from idunno.worker.environments.wheel_lists import Lists, LocalLists, StoredLists
from idunno.worker.hosting.model_code import ModelCode, Provided, Unresolvable
from idunno.worker.pythons.lent import is_onnx
from idunno.worker.storage import start_room, stored_files
from idunno.worker.storage.model_files import is_fetched, is_of_image
from idunno.worker.storage.stored_files import STORE_S, on_disk

if TYPE_CHECKING:
    from idunno.worker.environments.fetched_store import FetchedStore
    from idunno.worker.images.images import Images

log = logging.getLogger("idunno.worker")

CHECK_S: Final = 0.1
"""How often a worker checks its state machine for the list that another worker is resolving."""
SWEEP_S: Final = 600.0
"""How often unneeded environments are removed. A node that has started has caught up by then."""
NAMES_SLICE: Final = 1_000
BYTES_MAX: Final = {requirements.NAME: requirements.BYTES_MAX, objects.NAME: 256 * 10**6}
"""An object's file may have the categories of its columns."""
FOR_GPU: Final = PythonChoice((OWN_INTERPRETER.version,), "the packages for the GPU are the node's")


class Environments(ModelCode):
    """`variables`: those of the node, with its settings for pip and its keys for servers."""

    def __init__(
        self,
        sandboxes: Sandboxes,
        files: FileClient,
        machine: ClusterStateMachine,
        *,
        bytes_max: int,
        variables: Mapping[str, str] = os.environ,
        model_network: str = "granted",
        images: Callable[[], Images] | None = None,
        fetched: Callable[[], FetchedStore] | None = None,
        admit_container: Callable[[str, int], Awaitable[None]] | None = None,
    ) -> None:
        self.unconfined, self._sandboxes = sandboxes.unconfined, sandboxes
        self._granted = GrantedNetwork(model_network, sandboxes.unlimited, variables)
        self.network_support = self._granted.support
        self._admit_container = admit_container
        self._files, self._machine, self._variables = files, machine, variables
        limits = sandboxes.limits._replace(disk_bytes=bytes_max, disk_setting="environments_disk")
        self._cache = Path(variables[PACKAGE_CACHE]) if variables.get(PACKAGE_CACHE) else None
        self._provider = Provider(sandboxes, self._cache or Path(sandboxes.directory), limits, variables)
        self._images, self._fetched = images, fetched
        self._progress: WeakValueDictionary[tuple[str, int], Progress] = WeakValueDictionary()

    async def check_start(self) -> None:
        await on_disk(partial(start_room.check_start, self._sandboxes.directory))

    async def check_stop_and_start(self, copied: str, written_bytes: int, *, has_caches: bool) -> None:
        directory, limits = self._sandboxes.directory, self._sandboxes.limits
        # With less, a start empties the caches, and their download is then stopped.
        for_caches = (limits.store_floor_bytes + CACHE_MARGIN) // 2 if has_caches else 0
        # With less, such a load is stopped. The old process leaves the room for its bytes.
        for_load = DISK_RESERVE if written_bytes > DISK_QUOTA_MIN else 0
        folder = Path(copied) if copied else None
        await on_disk(partial(start_room.check_stop_and_start, directory, folder, max(for_caches, for_load)))

    def progress(self, model: str, version: int) -> str:
        """The current step, followed by a line for each notice."""
        progress = self._progress.get((model, version))
        return "" if progress is None else "\n".join([str(progress), *progress.notices])

    async def sweep_for_ever(self) -> None:
        while self._cache is None:
            await asyncio.sleep(SWEEP_S)
            hashes, after, more = set[str](), "", True
            while more:
                names, more = self._machine.namespace.names(ENVIRONMENTS, after, NAMES_SLICE)
                hashes.update(name.rpartition("/")[2] for name in names)
                after = names[-1] if names else after
            try:
                await self._provider.installed.tidy(stored=hashes)
            except IdunnoError as error:
                log.warning("unneeded packages not removed", extra={"error": str(error)})

    def takes_code_of(self, owner: str) -> bool:
        return not self.unconfined or is_trusted(self._machine.roster, owner)

    async def admit(self, assignment: Assignment) -> None:
        if assignment.needs.container and self._admit_container is not None:
            await self._admit_container(assignment.model, assignment.version)

    def environment(
        self, assignment: Assignment, files: Sequence[ModelFile], is_first: asyncio.Event
    ) -> AbstractAsyncContextManager[Provided]:
        if not kind(assignment.runtime).runs_code:
            return nullcontext(Provided(why_python="" if assignment.is_upstream else NODES_PYTHON))
        if not self.takes_code_of(assignment.owner):
            raise ModelFailed(refusal(self.unconfined, assignment.owner))
        if assignment.needs.container:
            return super().environment(assignment, files, is_first)
        progress = self._progress[assignment.model, assignment.version] = Progress()
        return self.held(files, progress, is_first, assignment)

    def image(self, assignment: Assignment, files: Sequence[ModelFile]) -> AbstractAsyncContextManager[str]:
        architecture = assignment.needs.container
        if not architecture and not any(map(is_of_image, files)):
            return super().image(assignment, files)
        if not architecture or assignment.runtime != WEB or self._images is None:
            raise Unresolvable("only a web app that requires containers can have an image: use `idunno deploy`")
        progress = self._progress[assignment.model, assignment.version] = Progress()
        return self._images().held(files, architecture, progress.begin)

    def fetched(
        self, assignment: Assignment, files: Sequence[ModelFile]
    ) -> AbstractAsyncContextManager[Fetched | None]:
        if not any(map(is_fetched, files)):
            return super().fetched(assignment, files)
        if not kind(assignment.runtime).runs_code or self._fetched is None:
            raise Unresolvable("only a model with code can have fetched files: deploy it with `--no-fetch`")
        progress = self._progress.setdefault((assignment.model, assignment.version), Progress())
        return self._fetched().held(files, progress.begin)

    async def network(self, assignment: Assignment, files: Sequence[ModelFile]) -> Network | None:
        if assignment.runtime != upstream.KIND:
            return None
        file = settings_file(assignment, files, is_admin=is_trusted(self._machine.roster, assignment.owner))
        return await asyncio.to_thread(network_for, upstream.decode(await self._content(file)), self._variables)

    def granted_network(self, assignment: Assignment, ports: tuple[int, ...]) -> AbstractContextManager[Network]:
        return self._granted.opened(assignment, ports, is_admin=is_trusted(self._machine.roster, assignment.owner))

    @asynccontextmanager
    async def held(
        self,
        files: Sequence[ModelFile],
        progress: Progress,
        is_first: asyncio.Event | None = None,
        assignment: Assignment | None = None,
    ) -> AsyncIterator[Provided]:
        """As `environment`, for any files."""
        stored, folder = StoredRequirements(await self._small(files, requirements.NAME)), environment_folder(files)
        is_engine = assignment is not None and kind(assignment.runtime).select is not None
        order = Order(
            stored,
            FOR_GPU if assignment is not None and assignment.needs.gpu else await self._python_of(files, stored),
            {Path(one.path).name: partial(stored_files.fetch, self._files, one) for one in files if is_wheel(one.path)},
            partial(self._lists, folder),
            may_run_onnx=is_engine or any(is_onnx(file.path) or is_fetched(file) for file in files),
            progress=progress,
        )
        async with self._provider.held(order, partial(self._await_turn, folder, is_first)) as provided:
            yield provided

    async def _python_of(self, files: Sequence[ModelFile], stored: StoredRequirements) -> PythonChoice:
        """An object from before release 0.9.0 names its Python only in its own file."""
        choice = await on_disk(lambda: stored.python)
        if choice != ANY_PYTHON or not (content := await self._small(files, objects.NAME)):
            return choice
        return PythonChoice.of_object(await on_disk(lambda: objects.python_of_code(content)))

    def _lists(self, folder: str, name: str, pythons: Collection[str]) -> Lists:
        if self._cache is None:
            return StoredLists(self._files, folder + name, pythons)
        return LocalLists(self._provider.installed, self._cache / f"{Path(folder).name}-{name}", pythons)

    async def _await_turn(self, folder: str, is_first: asyncio.Event | None) -> None:
        """Waits while another worker is resolving the requirements."""
        while is_first and not is_first.is_set() and self._machine.namespace.find(folder + WHEEL_LISTS) is None:
            await is_set_within(is_first, CHECK_S)

    async def _small(self, files: Sequence[ModelFile], name: str) -> bytes:
        """The content of a file; empty if there is none."""
        if (file := next((one for one in files if one.path == name), None)) is None:
            return b""
        if file.size > BYTES_MAX[name]:
            raise InvalidArgument(f"{name} has more than {BYTES_MAX[name]:,} bytes")
        return await self._content(file)

    async def _content(self, file: ModelFile) -> bytes:
        content = bytearray()
        await self._files.fetch(file.blocks, appending_to(content), what=file.path, timeout_s=STORE_S)
        return bytes(content)
