# Gives each model the packages of its requirements.txt.
#
# Rule 1: one worker resolves, and stores the wheels (resolver.py, wheel_lists.py). All install
#         exactly these, from the store (installed.py). A failure is not stored.
# Rule 2: a model without requirements has the node's own packages. So has one that allows it
#         (OWN_PACKAGES), if they are the versions that it names.
# Rule 3: a worker without a sandbox does not run the code of a user who is not an admin.
from __future__ import annotations

import asyncio
import logging
import os
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator, Mapping, Sequence
from contextlib import (
    AbstractAsyncContextManager,
    AbstractContextManager,
    AsyncExitStack,
    aclosing,
    asynccontextmanager,
)
from pathlib import Path
from typing import TYPE_CHECKING, Final
from weakref import WeakValueDictionary

from idunno.base.errors import IdunnoError, InvalidArgument, ModelFailed
from idunno.base.tasks import is_set_within
from idunno.coordinator.state_machine.machine import ClusterStateMachine
from idunno.coordinator.state_machine.schema.records import ModelFile
from idunno.ipc.last_lines import LastLines
from idunno.models import requirements
from idunno.models.hosted.web import WEB
from idunno.models.kinds import kind, upstream
from idunno.models.requirements.indexes import CUDA_NOTICE
from idunno.models.requirements.stored import StoredRequirements
from idunno.sandbox.child.launcher import UNPACKER
from idunno.sandbox.host.forks import ForkServer
from idunno.sandbox.host.limits import Limits, megabytes
from idunno.sandbox.host.one_shot import finished
from idunno.sandbox.host.sandboxes import Sandboxes
from idunno.scheduler.core.common.messages import Assignment
from idunno.scheduler.state.unconfined import is_trusted, refusal
from idunno.sdfs.client.file_client import FileClient, appending_to
from idunno.sdfs.core.environment_names import (
    ENVIRONMENTS,
    PACKAGE_CACHE,
    environment_folder,
    is_wheel,
    requirements_file,
)
from idunno.worker.core.process_spec import Fetched, Network
from idunno.worker.environments.granted_network import GrantedNetwork
from idunno.worker.environments.installed import Installed
from idunno.worker.environments.lasting_lists import LastingLists
from idunno.worker.environments.preferences import CUDA_FOUND, Wanted
from idunno.worker.environments.resolver import BROUGHT, Resolver
from idunno.worker.environments.upstream_access import network_for, settings_file
from idunno.worker.environments.wheel_lists import StoredLists, Wheel, can_install
from idunno.worker.hosting.model_code import ModelCode, Unresolvable
from idunno.worker.storage import stored_files
from idunno.worker.storage.model_files import is_fetched, is_of_image
from idunno.worker.storage.stored_files import STORE_S, on_disk

if TYPE_CHECKING:
    from idunno.worker.environments.fetched_store import FetchedStore
    from idunno.worker.images.images import Images

log = logging.getLogger("idunno.worker")

FOLDER: Final = "environments"
RESOLVING: Final = "resolving requirements.txt"
DETAIL_S: Final = 20.0
"""How often a long step says where it is: enough to show that it does not hang."""
CHECK_S: Final = 0.1
"""How often a worker checks its state machine for the list that another worker is resolving."""
SWEEP_S: Final = 600.0
"""How often unneeded environments are removed. A node that has started has caught up by then."""
NAMES_SLICE: Final = 1_000
INSTALLERS_MAX: Final = 2
"""The maximum number of processes that resolve, and of those that extract wheels."""


class Progress:
    """The current step of setting up an environment, for display.

    Users get a line whenever the text changes. So only a long step names its detail, which is a
    package or a line of pip, and at most one in DETAIL_S.
    """

    def __init__(self, now_s: Callable[[], float] = time.monotonic) -> None:
        self._now_s = now_s
        self.lines = LastLines()
        self.notices: list[str] = []
        self.lines.on_lines = self._keep_notice
        self.begin("")

    def begin(self, step: str) -> None:
        self._step, self._detail = step, ""
        self._text, self._changed_s = step, self._now_s()

    def each_wheel(self, verb: str, wheels: list[Wheel]) -> Iterator[Wheel]:
        """The wheels, one by one, as a single step."""
        self.begin(f"{verb} {len(wheels)} {'package' if len(wheels) == 1 else 'packages'}")
        for number, wheel in enumerate(wheels, 1):
            size = f", {megabytes(wheel.size)}" if wheel.size >= 10**6 else ""
            self._detail = f"{wheel.pin} (number {number}{size})"
            yield wheel

    def _keep_notice(self, lines: list[str]) -> None:
        if CUDA_FOUND in lines and not self.notices:
            self.notices.append(CUDA_NOTICE)
            log.warning("downloading CUDA libraries", extra={"notice": CUDA_NOTICE})

    def __str__(self) -> str:
        detail = self.lines.newest().partition(" (from ")[0] if self._step == RESOLVING else self._detail
        if detail and self._now_s() - self._changed_s >= DETAIL_S:
            self._text, self._changed_s = f"{self._step}: {detail}", self._now_s()
        return self._text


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
        self.unconfined = sandboxes.unconfined
        self._granted = GrantedNetwork(model_network, sandboxes.unlimited, variables)
        self.network_support = self._granted.support
        self._admit_container = admit_container
        self._sandboxes, self._files, self._machine, self._variables = sandboxes, files, machine, variables
        self._limits = sandboxes.limits._replace(disk_bytes=bytes_max, disk_setting="environments_disk")
        self._resolver = Resolver(sandboxes, self._limits, variables)
        cache = variables.get(PACKAGE_CACHE)
        self._installed = Installed(Path(cache or sandboxes.directory, FOLDER), bytes_max)
        self._lasting = LastingLists(Path(cache), self._installed) if cache else None
        self._images, self._fetched = images, fetched
        self._is_tidy = False
        self._resolvers, self._unpackers = asyncio.Semaphore(INSTALLERS_MAX), asyncio.Semaphore(INSTALLERS_MAX)
        self._locks: WeakValueDictionary[object, asyncio.Lock] = WeakValueDictionary()
        self._progress: WeakValueDictionary[tuple[str, int], Progress] = WeakValueDictionary()

    def progress(self, model: str, version: int) -> str:
        """The current step, followed by a line for each notice."""
        progress = self._progress.get((model, version))
        return "" if progress is None else "\n".join([str(progress), *progress.notices])

    async def sweep_for_ever(self) -> None:
        while self._lasting is None:
            await asyncio.sleep(SWEEP_S)
            hashes, after, more = set[str](), "", True
            while more:
                names, more = self._machine.namespace.names(ENVIRONMENTS, after, NAMES_SLICE)
                hashes.update(name.rpartition("/")[2] for name in names)
                after = names[-1] if names else after
            try:
                await self._installed.tidy(stored=hashes)
            except IdunnoError as error:
                log.warning("unneeded packages not removed", extra={"error": str(error)})

    def takes_code_of(self, owner: str) -> bool:
        return not self.unconfined or is_trusted(self._machine.roster, owner)

    async def admit(self, assignment: Assignment) -> None:
        if assignment.needs.container and self._admit_container is not None:
            await self._admit_container(assignment.model, assignment.version)

    def environment(
        self, assignment: Assignment, files: Sequence[ModelFile], is_first: asyncio.Event
    ) -> AbstractAsyncContextManager[str]:
        if not kind(assignment.runtime).runs_code:
            return super().environment(assignment, files, is_first)
        if not self.takes_code_of(assignment.owner):
            raise ModelFailed(refusal(self.unconfined, assignment.owner))
        if assignment.needs.container:
            return super().environment(assignment, files, is_first)
        progress = self._progress[assignment.model, assignment.version] = Progress()
        return self.held(files, progress, is_first)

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
        self, files: Sequence[ModelFile], progress: Progress, is_first: asyncio.Event | None = None
    ) -> AsyncIterator[str]:
        """As `environment`, for any files."""
        wanted = await self._read_requirements(files)
        if not wanted.lines:
            yield ""
            return
        if not self._is_tidy:  # a crash may have left packages that were never synced
            await self._installed.tidy()
            self._is_tidy = True
        stored = StoredLists(self._files, environment_folder(files))
        async with AsyncExitStack() as stack:
            try:
                wheels = await self._await_wheel_list(stored, is_first)
                if wheels is None and self._lasting is not None:
                    wheels = await self._lasting.restore(stored)
                if wheels is not None:
                    await stack.enter_async_context(self._installed.held(wheels))
                if wheels is None or not await self._installed.has(wheels):
                    async with self._installed.temp_folder() as folder:
                        if wheels is None:
                            wheels = await self._resolve(stored, wanted, files, folder, progress)
                            await stack.enter_async_context(self._installed.held(wheels))
                        await self._install(stored, wheels, folder, progress)
                    if self._lasting is not None:
                        await self._lasting.keep(stored, wheels)
            except IdunnoError:
                await stack.aclose()
                await self._installed.tidy()
                raise
            progress.begin("")
            yield str(self._installed.environment(wheels))

    async def _read_requirements(self, files: Sequence[ModelFile]) -> Wanted:
        if (file := requirements_file(files)) is None:
            return Wanted()
        if file.size > requirements.BYTES_MAX:
            raise InvalidArgument(f"{file.path} has more than {requirements.BYTES_MAX:,} bytes")
        content = await self._content(file)
        return await on_disk(lambda: Wanted.of(StoredRequirements(content)))

    async def _content(self, file: ModelFile) -> bytes:
        content = bytearray()
        await self._files.fetch(file.blocks, appending_to(content), what=file.path, timeout_s=STORE_S)
        return bytes(content)

    async def _await_wheel_list(self, stored: StoredLists, is_first: asyncio.Event | None) -> list[Wheel] | None:
        """The stored wheel list. Waits for it while another worker is resolving the
        requirements."""
        while is_first is not None and not is_first.is_set() and self._machine.namespace.find(stored.name) is None:
            await is_set_within(is_first, CHECK_S)
        return await stored.read()

    async def _resolve(
        self, stored: StoredLists, wanted: Wanted, files: Sequence[ModelFile], folder: Path, progress: Progress
    ) -> list[Wheel]:
        progress.begin(RESOLVING)
        async with self._lock(stored.name):
            wheels = await stored.read()  # another model with the same requirements may have had the lock
            if wheels is not None:
                return wheels
            # With another Python, pip needs the index only for the stored wheels that do not fit.
            reusable = [] if wanted.mode == requirements.RELAX else stored.lists  # relaxing needs the index
            for wheel in filter(can_install, dict.fromkeys(wheel for one in reusable for wheel in one.wheels)):
                await stored.get(wheel, f"{folder}/{BROUGHT}/{os.path.basename(wheel.file)}")
            for file in files:
                if is_wheel(file.path):
                    await stored_files.fetch(self._files, file, f"{folder}/{BROUGHT}/{os.path.basename(file.path)}")
            pins = [wheel.pin.partition("+")[0] for one in stored.lists[:1] for wheel in one.wheels]
            async with self._resolvers:
                wheels = await self._resolver.resolve(wanted, pins, folder, progress.lines)
            for wheel in progress.each_wheel("storing", wheels):
                await stored.put(wheel, str(folder / wheel.sha256))
            return await stored.add(wheels)

    async def _install(self, stored: StoredLists, wheels: list[Wheel], folder: Path, progress: Progress) -> None:
        async with unpack_server() as forks:
            for wheel in progress.each_wheel("installing", wheels):
                async with self._lock(wheel.sha256):
                    if not await self._installed.has_package(wheel):
                        await self._unpack(forks, stored, wheel, folder / wheel.sha256)
        async with self._lock(self._installed.environment(wheels)):
            if not await self._installed.has(wheels):
                await self._installed.finish(wheels)

    async def _unpack(self, forks: ForkServer, stored: StoredLists, wheel: Wheel, path: Path) -> None:
        if not await on_disk(path.exists):
            await stored.get(wheel, str(path))
        async with self._unpackers:
            await extract_wheel(self._sandboxes, forks, self._installed, wheel, path, self._limits)

    def _lock(self, subject: object) -> asyncio.Lock:
        return self._locks.setdefault(subject, asyncio.Lock())


def unpack_server() -> AbstractAsyncContextManager[ForkServer]:
    """The fork server for the wheels of one install."""
    return aclosing(ForkServer(UNPACKER))


async def extract_wheel(
    sandboxes: Sandboxes,
    forks: ForkServer,
    installed: Installed,
    wheel: Wheel,
    path: Path,
    limits: Limits | None = None,
) -> None:
    """Turn the file at `path` into an installed package. Raises IdunnoError."""
    async with finished(
        sandboxes,
        UNPACKER,
        [str(path), wheel.sha256],
        failure=f"{wheel.file} cannot be installed",
        read=[str(path)],
        limits=limits,
        forks=forks,
    ) as own:
        await installed.add_package(wheel, Path(own, "package"))
    await on_disk(path.unlink)
