# Turns requirements into an environment on this machine.
#
# Rule 1: one worker chooses the Python and resolves, and stores the wheels (resolver.py,
#         wheel_lists.py). All install exactly these (storage/installed.py). A failure is not
#         stored.
# Rule 2: a model without requirements has the node's own packages, if it may have the node's
#         Python. So has one that allows it (OWN_PACKAGES), if they are the versions that it names.
# Rule 3: on another Python, what the node would lend is a second list beside the model's.
from __future__ import annotations

import asyncio
import hashlib
from collections.abc import AsyncIterator, Awaitable, Callable, Collection, Mapping
from contextlib import AbstractAsyncContextManager, AsyncExitStack, aclosing, asynccontextmanager
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Final
from weakref import WeakValueDictionary

from idunno.base.errors import IdunnoError, ModelFailed, NoRoom
from idunno.base.text import some_of
from idunno.base.version import NODE_PYTHON
from idunno.models import requirements
from idunno.models.requirements.lines import name_of
from idunno.models.requirements.python_choice import PythonChoice
from idunno.models.requirements.stored import StoredRequirements
from idunno.sandbox.child.launcher import UNPACKER
from idunno.sandbox.host.environment import NODES_OWN, OWN_INTERPRETER, Environment, Interpreter
from idunno.sandbox.host.forks import ForkServer
from idunno.sandbox.host.limits import Limits
from idunno.sandbox.host.one_shot import finished
from idunno.sandbox.host.sandboxes import Sandboxes
from idunno.sdfs.core.environment_names import WHEEL_LISTS
from idunno.worker.environments.choosing import NODES_PYTHON, first_that_resolves, narrowed
from idunno.worker.environments.preferences import Wanted
from idunno.worker.environments.progress import RESOLVING, Progress
from idunno.worker.environments.resolver import BROUGHT, Resolver
from idunno.worker.environments.wheel_lists import Lists, Wheel, WheelList, platform_for
from idunno.worker.environments.wheel_tags import can_install
from idunno.worker.hosting.model_code import Provided
from idunno.worker.pythons.interpreters import Interpreters
from idunno.worker.pythons.lent import lent_lines
from idunno.worker.storage.installed import Installed, wheel_package
from idunno.worker.storage.stored_files import on_disk

FOLDER: Final = "environments"
INSTALLERS_MAX: Final = 2
"""The maximum number of processes that resolve, and of those that extract wheels."""


@dataclass(frozen=True, slots=True)
class Order:
    """What one version or training needs installed."""

    requirements: StoredRequirements
    python: PythonChoice
    wheels: Mapping[str, Callable[[str], Awaitable[None]]]  # its own, each with what writes it to a path
    lists: Callable[[str, Collection[str]], Lists]  # by their file name, for some Pythons
    may_run_onnx: bool
    progress: Progress


class Provider:
    """`folder`: where it installs. `variables`: those of the node, with its settings for pip and
    uv."""

    def __init__(self, sandboxes: Sandboxes, folder: Path, limits: Limits, variables: Mapping[str, str]) -> None:
        self._sandboxes, self._limits = sandboxes, limits
        self.installed = Installed(folder / FOLDER, limits.disk_bytes)
        self._interpreters = Interpreters(self.installed, variables)
        self._resolver = Resolver(sandboxes, limits, variables)
        self._is_tidy = False
        self._resolvers, self._unpackers = asyncio.Semaphore(INSTALLERS_MAX), asyncio.Semaphore(INSTALLERS_MAX)
        self._locks: WeakValueDictionary[object, asyncio.Lock] = WeakValueDictionary()

    @asynccontextmanager
    async def held(self, order: Order, turn: Callable[[], Awaitable[None]] | None = None) -> AsyncIterator[Provided]:
        """The environment, which stays until the context exits. `turn` returns when no other worker
        is resolving the same. Raises IdunnoError."""
        if await on_disk(lambda: _has_own_packages(order)):
            why = order.python.why if order.python.allowed == (OWN_INTERPRETER.version,) else NODES_PYTHON
            yield Provided(NODES_OWN, why)
            return
        wanted = await on_disk(lambda: Wanted.of(order.requirements))
        if not self._is_tidy:  # a crash may have left packages that were never synced
            await self.installed.tidy()
            self._is_tidy = True
        if turn is not None:
            await turn()
        async with AsyncExitStack() as stack:
            try:
                provided = await self._provide(stack, order, wanted)
            except IdunnoError:
                await stack.aclose()
                await self.installed.tidy()
                raise
            order.progress.begin("")
            yield provided

    async def _provide(self, stack: AsyncExitStack, order: Order, wanted: Wanted) -> Provided:
        own, interpreter = await self._hold(stack, order, wanted, WHEEL_LISTS)
        environment = Environment(str(self.installed.environment(own.packages)))
        if interpreter != OWN_INTERPRETER:
            lent = str(self.installed.environment((await self._hold_lent(stack, order, own)).packages))
            environment = Environment(environment.folder, interpreter, lent, str(self.installed.bytecode))
        return Provided(environment, own.why)

    async def _hold_lent(self, stack: AsyncExitStack, order: Order, own: WheelList) -> WheelList:
        """Rule 3. A model with the same requirements may need other lines, so they name the
        list."""
        lines = lent_lines((wheel.pin for wheel in own.wheels), may_run_onnx=order.may_run_onnx)
        name = f"lent-{hashlib.sha256(' '.join([own.python, *lines]).encode()).hexdigest()[:16]}.json"
        names = set(map(name_of, lines[1:]))
        wheels = {file: write for file, write in order.wheels.items() if name_of(file.partition("-")[0]) in names}
        order = replace(order, python=PythonChoice((own.python,)), wheels=wheels)
        try:
            return (await self._hold(stack, order, Wanted(lines), name))[0]
        except NoRoom:
            raise
        except ModelFailed as error:  # the model's list is not at fault, so another worker may succeed
            raise ModelFailed(
                f"on Python {own.python}, idunno needs {some_of(sorted(names), len(names))} from the worker's index or "
                f"from {requirements.WHEELS}: {error}"
            ) from error

    async def _hold(
        self, stack: AsyncExitStack, order: Order, wanted: Wanted, name: str
    ) -> tuple[WheelList, Interpreter]:
        """Install one list, and its Python."""
        lists = order.lists(name, order.python.allowed)
        async with AsyncExitStack() as work:
            folder = None
            if (listed := await lists.read()) is None:
                folder = await work.enter_async_context(self.installed.temp_folder())
                listed = await self._resolve(order, wanted, lists, folder)
            await stack.enter_async_context(self.installed.held(listed.packages))
            interpreter = await stack.enter_async_context(self._interpreters.held(listed.python, order.progress.begin))
            if not await self.installed.has(listed.packages):
                folder = folder or await work.enter_async_context(self.installed.temp_folder())
                await self._install(lists, listed, interpreter, folder, order.progress)
        return listed, interpreter

    async def _resolve(self, order: Order, wanted: Wanted, lists: Lists, folder: Path) -> WheelList:
        order.progress.begin(RESOLVING)
        async with self._lock(lists.name):
            # Another model with the same requirements may have had the lock.
            while (listed := await lists.read()) is None:
                listed = await self._new_list(order, wanted, lists, folder)
                for wheel in order.progress.each_wheel("storing", listed.wheels):
                    await lists.put(wheel, str(folder / wheel.sha256))
                if await lists.add(listed):
                    break
            return listed

    async def _new_list(self, order: Order, wanted: Wanted, lists: Lists, folder: Path) -> WheelList:
        """Its wheels are left in `folder`."""
        choice = await on_disk(lambda: narrowed(order.python, wanted, order.wheels))
        if lists.decided:
            choice = PythonChoice((lists.decided[0].python,), lists.decided[0].why)
        # A stored version that must change its Python, such as one on a GPU, keeps its releases.
        earlier = lists.decided or ([] if order.python == order.requirements.python else lists.first)
        pins = [wheel.pin.partition("+")[0] for one in earlier[:1] for wheel in one.wheels]
        if not wanted.lines:
            return WheelList(platform_for(choice.allowed[0]), [], choice.why)
        # On another platform, pip needs the index only for the stored wheels that do not fit.
        reusable = [] if wanted.mode == requirements.RELAX else earlier  # relaxing needs the index
        for wheel in dict.fromkeys(wheel for one in reusable for wheel in one.wheels):
            if can_install(wheel.file, choice.allowed[0]):
                await lists.get(wheel, str(folder / BROUGHT / Path(wheel.file).name))
        for name, write in order.wheels.items():
            await write(str(folder / BROUGHT / name))

        async def resolve(python: str, others: tuple[str, ...]) -> list[Wheel]:
            for_python = replace(wanted, python=await self._interpreters.release(python), others=others)
            async with self._resolvers:
                order.progress.lines.clear()
                return await self._resolver.resolve(for_python, pins, folder, order.progress.lines)

        python, why, wheels = await first_that_resolves(choice, resolve)
        return WheelList(platform_for(python), wheels, why)

    async def _install(
        self, lists: Lists, listed: WheelList, interpreter: Interpreter, folder: Path, progress: Progress
    ) -> None:
        async with unpack_server(interpreter) as forks:
            for wheel in progress.each_wheel("installing", listed.wheels):
                package, path = wheel_package(wheel.sha256, listed.python), folder / wheel.sha256
                async with self._lock(package):
                    if await self.installed.has_package(package):
                        continue
                    if not await on_disk(path.exists):
                        await lists.get(wheel, str(path))
                    async with self._unpackers:
                        await extract_wheel(self._sandboxes, forks, self.installed, wheel, path, self._limits)
        async with self._lock(self.installed.environment(listed.packages)):
            if not await self.installed.has(listed.packages):
                await self.installed.finish(listed.packages)

    def _lock(self, subject: object) -> asyncio.Lock:
        return self._locks.setdefault(subject, asyncio.Lock())


def _has_own_packages(order: Order) -> bool:
    """Rule 2. Raises InvalidArgument."""
    stored = order.requirements
    may_be_own = {OWN_INTERPRETER.version, NODE_PYTHON}.issubset(order.python.allowed)
    return may_be_own and (not stored.lines or stored.are_met_by_own_packages())


def unpack_server(interpreter: Interpreter) -> AbstractAsyncContextManager[ForkServer]:
    """The fork server for the wheels of one install. It compiles them for its interpreter."""
    return aclosing(ForkServer(UNPACKER, interpreter))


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
        await installed.add_package(wheel_package(wheel.sha256, forks.interpreter.version), Path(own, "package"))
    await on_disk(path.unlink)
