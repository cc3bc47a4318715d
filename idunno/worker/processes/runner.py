"""What the agent needs of a model's process. child/runner.py has the real one."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from contextlib import AbstractAsyncContextManager, AbstractContextManager
from dataclasses import dataclass
from typing import TYPE_CHECKING, NamedTuple, Protocol

from idunno.base.errors import ModelFailed
from idunno.ipc.activity import Symptom
from idunno.ipc.control import (
    Answered,
    Continue,
    Count,
    Direct,
    Direction,
    FixOutputs,
    Inspect,
    Inspected,
    Load,
    Loaded,
    LogOpened,
    OpenLog,
    Replayed,
    Rewrite,
    RowCount,
    Run,
    Sample,
    Sampled,
    Survey,
    Surveyed,
    TaskResult,
    UniteKept,
    Upcoming,
)
from idunno.models.signature import Signature
from idunno.worker.core.process_spec import NO_SETTINGS, PLAIN_PROCESS, Fetched, ProcessSettings, ProcessSpec
from idunno.worker.processes.reasons import Reason

if TYPE_CHECKING:
    from idunno.sandbox.host.commands import ContainerCommands


class ModelDied(ModelFailed):
    """The model's process died. `killed`: by SIGKILL, which is not the model's fault."""

    def __init__(self, text: str, exit_reason: str, *, killed: bool) -> None:
        super().__init__(text)
        self.exit_reason, self.killed = exit_reason, killed


class CodeFailed(ModelFailed):
    """A load has failed, and would again. `recurs`: where, as in ipc.control.Refused."""

    def __init__(self, text: str, recurs: str) -> None:
        super().__init__(text)
        self.recurs = recurs


@dataclass(frozen=True, slots=True)
class ProcessRole:
    """What a process is loaded for. Only the agent needs to know it."""

    model: str
    version: int = 0
    is_private: bool = False  # it gets no online requests
    is_writable: bool = False  # it runs in a copy of the model's folder
    settings: ProcessSettings = NO_SETTINGS
    fetched: Fetched | None = None
    is_standby: bool = False  # it has no requests and no log until `activate`


class CpuTimes(NamedTuple):
    """The sums over the threads of one process."""

    ran_s: float
    waited_s: float  # for a core


NextTurn = Callable[[int], Awaitable[float]]
"""Takes the rows of a turn, waits for the next one, and returns its seconds."""


class Runner(Protocol):
    """A process that holds at most one model. Every method but `close` raises ModelDied if the
    process died, ModelFailed if it timed out and was killed, and any error that the child returned:
    InvalidArgument for an unreadable input, ModelFailed with the model's own message."""

    task_threads: int  # as in Run
    on_exit: Callable[[bool], None]  # called on any exit, with whether the process had online requests
    retire: Callable[[Reason], Awaitable[None]]
    """ProcessTable.end, for a caller that has only the runner. A `close` would count as a crash."""

    @property
    def alive(self) -> bool: ...

    @property
    def pid(self) -> int: ...

    @property
    def memory_bytes(self) -> int:
        """What the process has allocated, without its commands: no model is evicted for those.
        0: unknown."""
        ...

    @property
    def stored_bytes(self) -> int:
        """What it has written to the disk, beside the files of its volume."""
        ...

    @property
    def command_bytes(self) -> int:
        """What its commands have allocated. Users see the sum of both."""
        ...

    @property
    def commands(self) -> ContainerCommands | None:
        """Those of `idunno exec`; None: it has no container."""
        ...

    @property
    def cores_used(self) -> float:
        """How many cores the process keeps busy while it computes. 0: unknown."""
        ...

    @property
    def last_request_s(self) -> float:
        """When the process last had an online request or work that one began, by the loop's clock;
        0: never. The runner's own calls, such as those of the health path, do not count."""
        ...

    @property
    def has_long_work(self) -> bool:
        """As in Activity, or a command."""
        ...

    @property
    def cpu_s(self) -> float:
        """The CPU time that the process and its container have used."""
        ...

    @property
    def exit_reason(self) -> str:
        """How it has ended, without its output. Only once it is not `alive`."""
        ...

    async def unsaved_files(self) -> list[str]:
        """Some of the data files that should be kept, but that no volume can take yet. Raises
        IdunnoError if they cannot be inspected: it may have some then."""
        ...

    def on_measured(self, other_bytes: int) -> None:
        """As `Sandbox.on_measured`."""
        ...

    async def cpu_times(self) -> dict[int, CpuTimes]:
        """Those of the process and of each process in its container, by their ids."""
        ...

    async def prepare(self, runtime: str, threads: int) -> None:
        """Import the kind's libraries, for a later `load` with these threads."""
        ...

    async def load(self, request: Load, role: ProcessRole, *, timeout_s: float) -> Loaded:
        """Load the model on the process's own device. Its own load timeout overrides this one."""
        ...

    def activate(self, signature: Signature | None) -> None:
        """Let a process that was loaded as a standby or for a replay serve, as any other."""
        ...

    async def settle(self, signature: Signature, *, timeout_s: float) -> Loaded:
        """Give the process the signature that was decided elsewhere."""
        ...

    async def survey(self, request: Survey, *, timeout_s: float) -> Surveyed:
        """Find the bytes that `count` needs, of an input of which only the ends are there."""
        ...

    async def count(self, request: Count, *, timeout_s: float) -> RowCount:
        """Count the rows of the input."""
        ...

    async def run(self, request: Run, *, timeout_s: float) -> TaskResult:
        """Run the model on rows of the input, and write or return their outputs."""
        ...

    async def run_in_turns(self, request: Run, next_turn: NextTurn, *, timeout_s: float) -> TaskResult:
        """As `run`, with a pause after each turn. The pauses do not count in the timeout."""
        ...

    def announce(self, upcoming: Upcoming) -> None:
        """Only for the holder of the process, in a `run` or before it."""
        ...

    async def inspect(self, request: Inspect | UniteKept, *, timeout_s: float) -> Inspected: ...

    async def open_log(self, request: OpenLog, out_path: str, *, timeout_s: float) -> LogOpened: ...

    async def rewrite(self, request: Rewrite, out_path: str, *, timeout_s: float) -> TaskResult: ...

    async def sample(self, request: Sample | FixOutputs, *, timeout_s: float) -> Sampled: ...

    async def answer(self, rows: bytes, kind: str, *, timeout_s: float) -> Answered:
        """Answer an input file as a request. Its errors may quote a row."""
        ...

    async def direct(self, request: Direct | Continue, out_path: str, *, timeout_s: float) -> Direction: ...

    async def replay(self, record: bytes, *, timeout_s: float) -> Replayed:
        """Run rows that another version has answered."""
        ...

    async def self_test(self, *, timeout_s: float) -> bool:
        """Call the model with rows that are no user's. False: there is nothing to call."""
        ...

    def symptoms(self) -> list[Symptom]:
        """What the process reports about its health."""
        ...

    async def pass_gate(self) -> None:
        """Wait until the secondary of its volume has all changes so far. The results of the other
        methods have waited already. Raises NotReady."""
        ...

    def note(self, line: str) -> None:
        """Add a line about this process to the model's log."""
        ...

    def kill_for(self, reason: str) -> None:
        """End the process at once. Its log and its open requests get the reason."""
        ...

    def excused(self) -> AbstractContextManager[None]:
        """The context in which the node pauses the process. That does not count as a hang."""
        ...

    def between_requests(self) -> AbstractAsyncContextManager[bool]:
        """The context in which new requests and tasks wait. It begins when the open ones have
        finished, or after a few seconds, and yields whether they have."""
        ...

    @property
    def is_stopping(self) -> bool:
        """False while `close_when_done` waits for its work."""
        ...

    @property
    def has_ended_cleanly(self) -> bool:
        """Whether it has finished its work and its shutdown, without a kill or a crash. This is
        final as soon as it is not `alive`."""
        ...

    async def close(self) -> None:
        """Stop the process in order; returns when it is gone. A task that still runs on it gets
        NotReady. Cancelling this does not shorten the stop."""
        ...

    async def close_when_done(self) -> None:
        """As `close`, but its open requests, streams and background work have no time limit, until
        `close` is called too."""
        ...

    async def withdraw_if_idle(self, since_s: float) -> bool:
        """Stop its online requests, unless it has open work or `last_request_s` is after `since_s`.
        After True, the caller closes it. After False, it serves as before."""
        ...


class RunnerFactory(Protocol):
    async def __call__(self, spec: ProcessSpec = PLAIN_PROCESS) -> Runner:
        """A started process with its runtimes imported and no model. Raises ModelFailed when it
        does not start."""
        ...
