# Starts a node's sandboxed processes, and enforces their limits.
#
# Rule 1: each process has its own folder below sandboxes/ while it lives. It reads what the node
#         puts into `given`, and writes into `own`. So it can be sandboxed before its model is
#         known, and never sees the files of other models or jobs.
# Rule 2: on a system without a sandbox the same processes run without one, and `unconfined` has the
#         reason. The caller decides whether that is acceptable for its code.
# Rule 3: a process gets only a short list of environment variables, so that no secret of the node
#         reaches it.
from __future__ import annotations

import asyncio
import json
import logging
import os
import signal
from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextlib import AsyncExitStack, suppress
from functools import cached_property
from typing import TYPE_CHECKING, Final

from idunno.base.sockets.link_local import NO_LOOK_UPS
from idunno.base.tasks import in_thread
from idunno.ipc.control import MODEL_NICE
from idunno.ipc.spawn import HASH_SEED, INHERITED, VARIABLES
from idunno.models.hosted.devices import NO_CARDS, Cards, Gpu
from idunno.models.hosted.volumes import SIZE_MAX
from idunno.sandbox.caches.plan import CachePlan, Caches
from idunno.sandbox.cards.hold import CardHold
from idunno.sandbox.cards.plan import CardPlan
from idunno.sandbox.child import java, launcher
from idunno.sandbox.child.container_usage import Usage, UsageFile
from idunno.sandbox.child.readable import holder_of, node_python, of_interpreter
from idunno.sandbox.host.environment import NODES_OWN, OWN_INTERPRETER, Environment, Interpreter
from idunno.sandbox.host.limits import CACHE_MARGIN, Limits, PrintMeter, above_own_limit, exceeded_limit, memory_of
from idunno.sandbox.host.memory_guard import MemoryGuard
from idunno.sandbox.host.process_folders import ProcessFolder, ProcessFolders
from idunno.sandbox.volumes.layout import LAYERS, VolumeMount

if TYPE_CHECKING:
    from idunno.sandbox.containers.podman import Podman
    from idunno.sandbox.host.forks import ForkServer

log = logging.getLogger("idunno.worker")

PRINT_PAUSE_S: Final = 0.003
"""The pause after each read of a process's stderr, so that it cannot keep the node's loop busy.
Its pipe holds some 250 lines meanwhile."""
TRICKLE_PAUSE_S: Final = 0.015
"""The pause after a short read of an app. Many print in every request, and a read costs the node
more than its lines do."""
TRICKLE_LINES: Final = 128
TRICKLE_BYTES: Final = 32 * 1024
EXCESS_PAUSE_S: Final = 0.05


class Pipes(asyncio.subprocess.SubprocessStreamProtocol):
    """The process's pipes as streams, and an event for its exit.

    `Process.wait` would be too late: it may wait for a grandchild that holds a pipe open.
    """

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        super().__init__(limit=64 * 1024, loop=loop)
        self.exited = asyncio.Event()
        self.on_stderr: Callable[[bytes], None] = lambda data: None

    def pipe_data_received(self, fd: int, data: bytes | str) -> None:
        super().pipe_data_received(fd, data)
        if fd == 2 and isinstance(data, bytes):
            self.on_stderr(data)

    def process_exited(self) -> None:
        super().process_exited()
        self.exited.set()


class ContainerFiles:
    """What the node holds for the container of one process."""

    def __init__(self, podman: Podman, caches: Caches | None, limits: Limits) -> None:
        from idunno.sandbox.host.commands import ContainerCommands  # it would slow the node's start

        self._podman, self.folder = podman, podman.new_scratch()
        self.usage = UsageFile()
        self.commands = ContainerCommands(self.usage, limits.disk_bytes)
        reserve_bytes = limits.store_floor_bytes + CACHE_MARGIN
        self.caches = None if caches is None else CachePlan(*caches, podman.caches, reserve_bytes)
        self._hold: CardHold | None = None
        self._cards: CardPlan | None = None

    @property
    def descriptors(self) -> list[int]:
        """Those that its process inherits."""
        return [
            self.usage.descriptor,
            self.commands.supervisor_end.fileno(),
            *(self._cards.held if self._cards else ()),
        ]

    async def take_cards(self, directory: str, cards: Cards) -> None:
        """`directory`: the node's. Raises OSError."""
        planned = await asyncio.to_thread(_planned, cards)
        self._hold = CardHold(directory, cards)
        await self._hold.take()
        self._cards = planned._replace(held=self._hold.descriptors)

    def added_to(
        self,
        plan: launcher.Plan,
        image: str,
        volume: VolumeMount | None,
        memory_bytes: int,
        links: Sequence[tuple[str, int, int]],
    ) -> launcher.Plan:
        """The container gets the plan's ports, and the process gets the container's network."""
        from idunno.sandbox.child.container import ContainerPlan  # it needs ctypes

        ports = sorted(set(plan.ports))
        container = ContainerPlan(
            image,
            self._podman.images,
            f"{self.folder}/{LAYERS}",  # so that the node owns the folder, and may rename it
            plan.write,
            ports,
            self.usage.descriptor,
            self.commands.supervisor_end.fileno(),
            MODEL_NICE,
            volume or (),
            memory_bytes,
            links,
            self._cards or (),
            self.caches or (),
        )
        return plan._replace(container=container, network=True, ports=(), volume="", sender=None, earlier=())

    async def remove(self) -> None:
        await self.commands.close()
        self.usage.close()
        if self._hold is not None:
            await self._hold.close()
        await self._podman.remove(self.folder)


def _planned(cards: Cards) -> CardPlan:
    from idunno.sandbox.cards.cdi import plan_for  # PyYAML would slow the node's start

    return plan_for(cards.gpus)


class Sandbox:
    """One process and its folder. `close` it."""

    def __init__(
        self,
        folder: ProcessFolder,
        transport: asyncio.SubprocessTransport,
        pipes: Pipes,
        limits: Limits,
        path: Sequence[str] = (),
        guard: MemoryGuard | None = None,
        container: ContainerFiles | None = None,
        volume: VolumeMount | None = None,
    ) -> None:
        self.transport, self.pipes, self.container = transport, pipes, container
        self.volume = volume
        self.commands = None if container is None else container.commands
        if self.commands is not None:
            self.commands.supervisor_end.close()  # the process has inherited it
        self._lock = None if volume is None else os.dup(volume.lock)  # the process may close its own
        self.path = path
        """The folders with its packages."""
        self.given, self.own = folder.given, folder.own
        self.kill_reason = ""
        """The limit for which the process was ended, as a sentence."""
        self.copied_bytes = 0
        """What the node has put into `own`. It does not count towards the disk limit."""
        self.stored_bytes = 0
        """What does count, as last measured."""
        self._other_bytes: int | None = None
        if volume is not None:
            self.on_measured(0)
        self.memory_limit = 0
        """That of its model, in bytes; 0: only the node's applies."""
        self.slows_prints = False
        """Above the print limit, it waits instead of ending: callers can make an app print."""
        self.before_removal: list[Callable[[], Awaitable[None]]] = []
        """Each is awaited once the process has ended, while its folder still exists."""
        self.folder, self._print_meter = folder, PrintMeter()
        pipes.on_stderr = self._on_stderr
        self._monitor = asyncio.create_task(self._enforce(limits), name="limits of a process")
        self._removal: asyncio.Task[None] | None = None
        self._guard = guard
        if guard is not None:
            guard.add(self)

    @property
    def memory_bytes(self) -> int:
        if self.kill_reason or self.pipes.exited.is_set():
            return 0
        return memory_of(self.transport.get_pid()) + self.container_usage().memory_bytes

    @property
    def has_commands(self) -> bool:
        return self.commands is not None and self.commands.are_running

    @property
    def has_volume(self) -> bool:
        """It may have got one since its start."""
        return self._other_bytes is not None

    @property
    def has_mount(self) -> bool:
        """It sees `own` through a mount. Once it has begun to load, the node must change nothing
        there, because the kernel would not notice."""
        return self.container is None and self.volume is not None and self.volume.sender is not None

    def on_measured(self, other_bytes: int) -> None:
        """Its volume measures its layer, and has its own limit for the kept files. This is the size
        of the others."""
        self._other_bytes = other_bytes
        if self.commands is not None:
            self.commands.on_measured(other_bytes)

    def container_usage(self) -> Usage:
        return Usage() if self.container is None else self.container.usage.read()

    async def exited(self) -> None:
        await self.pipes.exited.wait()

    def kill(self) -> None:
        if not self.pipes.exited.is_set():
            with suppress(ProcessLookupError):
                os.killpg(self.transport.get_pid(), signal.SIGKILL)

    async def close(self) -> None:
        """End the process, and remove its folder."""
        self.kill()
        self._monitor.cancel()
        if self._guard is not None:
            self._guard.remove(self)
        self._removal = self._removal or asyncio.create_task(self._remove(), name="end of a sandbox")
        await asyncio.shield(self._removal)

    async def _remove(self) -> None:
        await self.pipes.exited.wait()
        if self._lock is not None:
            os.close(self._lock)
        await asyncio.wait([self._monitor])
        self.transport.close()
        async with AsyncExitStack() as steps:  # last in, first out; a failure skips no other step
            if self.container is not None:
                steps.push_async_callback(self.container.remove)
            for step in (self.folder.remove, *reversed(self.before_removal)):
                steps.push_async_callback(step)

    async def _enforce(self, limits: Limits) -> None:
        try:
            while True:
                began_s = asyncio.get_running_loop().time()
                why = await self._exceeded_limit(limits)
                if not (why and self.commands and await self.commands.give_way(why, began_s)):
                    break
            self.kill_for(why)
        except Exception:
            log.exception("limits of a process not watched")
            self.kill_for("its limits could not be watched")

    async def _exceeded_limit(self, limits: Limits) -> str:
        return await exceeded_limit(
            self.transport.get_pid(),
            self.own,
            limits,
            lambda: self.copied_bytes,
            lambda: self.memory_limit,
            Usage if self.commands is None else self.commands.charged_usage,
            self.volume.files if self.volume else "",
            self.container.caches if self.container else None,
            lambda: None if self.container else self._other_bytes,
            self._on_stored,
        )

    def _on_stored(self, size: int) -> None:
        self.stored_bytes = size

    async def kill_commands_for(self, limit: str) -> bool:
        """Make room by ending the commands in its container. Returns whether that has ended any."""
        return self.commands is not None and await self.commands.give_way(limit)

    def kill_if_too_large(self) -> None:
        """Check `memory_limit` now."""
        if self.memory_limit and (why := above_own_limit(self.memory_bytes, self.memory_limit)):
            self.kill_for(why)

    def kill_for(self, kill_reason: str) -> None:
        if not self.pipes.exited.is_set():
            self.kill_reason = self.kill_reason or kill_reason
            self.kill()

    def _on_stderr(self, data: bytes) -> None:
        loop, pipe = asyncio.get_running_loop(), self.transport.get_pipe_transport(2)
        if (excess := self._print_meter.add(data, loop.time())) and not self.slows_prints:
            self.kill_for(excess)
        if pipe is not None and not pipe.is_closing():
            pipe.pause_reading()  # type: ignore[attr-defined]
            pause_s = EXCESS_PAUSE_S if excess else self._pause_after(data)
            loop.call_later(pause_s, lambda: pipe.is_closing() or pipe.resume_reading())  # type: ignore[attr-defined]

    def _pause_after(self, data: bytes) -> float:
        is_trickle = len(data) < TRICKLE_BYTES and data.count(b"\n") < TRICKLE_LINES
        return TRICKLE_PAUSE_S if self.slows_prints and is_trickle else PRINT_PAUSE_S


class Sandboxes:
    """`directory`: the node's. `is_on`: the operator wants processes to be sandboxed."""

    def __init__(
        self, directory: str, limits: Limits | None = None, *, is_on: bool = True, guard: MemoryGuard | None = None
    ) -> None:
        from idunno.sandbox.child.confine import why_any_port, why_not  # it needs ctypes

        self.directory, self.limits = os.path.realpath(directory), limits or Limits()
        self._folders = ProcessFolders(self.directory)
        self._variables = {name: os.environ[name] for name in INHERITED if name in os.environ}
        self._python = node_python(self._variables.get("LD_LIBRARY_PATH", ""))
        if java_home := java.find_home(os.environ):
            self._variables["JAVA_HOME"] = java_home
            self._python.read.extend(java.readable(java_home))
        self._is_confined = is_on and not why_not()
        self._guard = guard
        self.unconfined = why_not() if is_on else "its node.toml sets sandbox = false"
        """Why code cannot be kept from the node's secrets here; "" if it can."""
        if not self.unconfined and (holder := holder_of(self.directory, self._python.read)):
            self.unconfined = f"its directory is below {holder}, which every model may read"
        self.unlimited = self.unconfined or why_any_port()
        """Why a process cannot be held to some TCP ports here; "" if it can."""

    @cached_property
    def podman(self) -> Podman:
        from idunno.sandbox.containers.podman import Podman  # it would slow the node's start

        return Podman(self.directory)

    @cached_property
    def _supervises(self) -> bool:
        """Whether this node connects for its processes. Otherwise one with ports cannot connect."""
        from idunno.sandbox.child.confine import why_unsupervised

        return self._is_confined and not why_unsupervised()

    async def remove_leftovers(self) -> None:
        """Remove the folders that a killed run of the node has left. They hold users' data."""
        await self._folders.remove_leftovers()
        await self.podman.remove_leftovers()

    def _readable_of(self, interpreter: Interpreter) -> list[str]:
        """What its processes read beyond the node's Python. Raises OSError."""
        if interpreter == OWN_INTERPRETER:
            return []
        read = of_interpreter(interpreter.prefix)
        if not self.unconfined and (holder := holder_of(self.directory, read)):
            raise OSError(f"the node's directory is below {holder}, which Python {interpreter.version} must read")
        return read

    async def start(
        self,
        module: str,
        arguments: Sequence[str] = (),
        *,
        inherited: Sequence[int] = (),
        environment: Environment = NODES_OWN,
        read: Sequence[str] = (),
        network: bool = False,
        ports: tuple[int, ...] = (),
        listens: bool = False,
        has_tmpdir: bool = False,
        gpu: Gpu | None = None,
        image: str = "",
        cards: Cards = NO_CARDS,
        caches: Caches | None = None,
        memory_limit: int = 0,
        links: Sequence[tuple[str, int, int]] = (),
        volume: VolumeMount | None = None,
        variables: Mapping[str, str] | None = None,
        limits: Limits | None = None,
        forks: ForkServer | None = None,
    ) -> Sandbox:
        """Start a process that calls `main` of the module. Raises OSError.

        `inherited`: descriptors. `read`: what else it may read. `listens`: it may listen on a Unix
        socket. `gpu`: the one that it may use. `ports`: its `network` has only these, over TCP.
        `image`: that of its container. `memory_limit`: as in Sandbox, for the size of that one's
        /dev/shm. `forks`: the server that forks it; None: it is a new interpreter. `links`: as in
        ContainerPlan. `cards`: the GPUs of its container, which starts when earlier ones have left
        them. `caches`: its cache directories. `has_tmpdir`: apart from its home, whose files may be
        kept.
        """
        loop, limits = asyncio.get_running_loop(), limits or self.limits
        interpreter = environment.interpreter if forks is None else forks.interpreter
        of_python = [*self._readable_of(interpreter), environment.folder, environment.lent, environment.bytecode]
        folder = await self._folders.fixed(volume.model, volume.home) if volume and not image else self._folders.new()
        own = folder.own
        plan = launcher.Plan(
            parent=os.getpid(),
            prefix=interpreter.prefix,
            path=self._python.path,
            environment=environment.folder,
            is_confined=self._is_confined,
            read=[*self._python.read, folder.given, *filter(None, [*of_python, *read])],
            listed=self._python.listed,
            write=own,
            network=network,
            ports=ports,
            file_bytes_max=2 * limits.disk_bytes,  # the monitor acts first, with a better message
            listens=listens,
            lent=environment.lent,
            bytecode=environment.bytecode,
        )
        given = {name: value for name, value in (variables or {}).items() if not name.startswith("PYTHON")}
        # Without the last, joblib warns at each start that it cannot have more processes.
        overrides = {
            "HOME": own,
            "TMPDIR": folder.temporary if has_tmpdir else own,
            "USER": "idunno",
            "JOBLIB_MULTIPROCESSING": "0",
            **NO_LOOK_UPS,
        }
        if gpu is not None:
            packages = [gpu.packages] if gpu.packages else []
            plan = plan._replace(
                read=[*plan.read, *gpu.read, *packages],
                devices=gpu.files,
                is_nvidia=gpu.is_nvidia,
                gpu_path=(*packages, *plan.path),
            )
            overrides |= {**gpu.variables, "XDG_RUNTIME_DIR": own}  # some builds of Mesa crash without that
        if volume is not None:
            plan = plan._replace(
                volume=volume.files,
                file_bytes_max=2 * SIZE_MAX,
                sender=volume.sender,
                earlier=tuple(volume.earlier),
                directory=self.directory,
            )
            inherited = (*inherited, *volume.descriptors)
        container, supervisor = None, None
        try:
            container = ContainerFiles(self.podman, caches, limits) if image else None
            if container is not None:
                if cards.gpus:
                    await container.take_cards(self.directory, cards)
                    limits = limits._replace(container_threads=limits.container_threads * (1 + len(cards.gpus)))
                plan = container.added_to(
                    plan, image, volume, min(memory_limit or limits.memory_bytes, limits.memory_bytes), links
                )
                inherited = (*inherited, *container.descriptors, *(channel for _, _, channel in links))
            elif network and self._supervises:
                from idunno.sandbox.host.connect_calls import supervise_connects  # it needs ctypes

                supervisor = supervise_connects(ports)
                plan, inherited = plan._replace(supervisor=supervisor.fileno()), (*inherited, supervisor.fileno())
            if libraries := await in_thread(folder.make, environment.folder, has_tmpdir=has_tmpdir):
                inherited_path = self._variables.get("LD_LIBRARY_PATH")
                overrides["LD_LIBRARY_PATH"] = f"{libraries}:{inherited_path}" if inherited_path else libraries
            pipes, variables = Pipes(loop), {**self._variables, **VARIABLES, **overrides, **given, **HASH_SEED}
            if forks is not None:
                assert not inherited
                transport = await forks.fork(pipes, module, plan, arguments, variables)
            else:
                transport, _ = await loop.subprocess_exec(
                    lambda: pipes,
                    *(interpreter.executable, *launcher.FLAGS, launcher.__file__, module, json.dumps(plan), *arguments),
                    pass_fds=inherited,
                    stdin=asyncio.subprocess.PIPE,
                    stdout=asyncio.subprocess.PIPE,
                    stderr=asyncio.subprocess.PIPE,
                    env=variables,
                    cwd=own,
                    start_new_session=True,
                )
        except BaseException:
            if container is not None:
                await container.remove()
            await folder.remove()
            raise
        finally:
            if supervisor is not None:
                supervisor.close()
        return Sandbox(
            folder,
            transport,
            pipes,
            limits,
            [environment.folder] if environment else self._python.path,
            self._guard,
            container,
            volume,
        )
