"""What the memory accounts of a worker (model_memory.py) know of one version."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final, Literal, Protocol

import msgspec

from idunno.models.hosted.devices import Gpu

ONLINE_MS: Final = 1_000
"""A model that served an online request this recently counts as having tasks."""

type Key = tuple[str, int]  # model, version
type ProcessState = Literal["standby", "waiting", "starting", "serving", "stopping"]


class ProcessRecord(Protocol):
    """What the accounts read of a process. processes/life_cycle.py has the whole record."""

    state: ProcessState
    expected_bytes: int
    measured_bytes: int
    is_sleep_pending: bool

    @property
    def is_idle(self) -> bool: ...

    @property
    def has_long_work(self) -> bool: ...

    @property
    def is_draining_without_deadline(self) -> bool: ...

    @property
    def is_leaving(self) -> bool: ...


class Model(msgspec.Struct):
    """A version that the worker holds. Times are in ms of one steady clock."""

    need: int  # bytes of one process after a load or a task
    records: Sequence[ProcessRecord]  # the live list of its host
    is_measured: bool = False
    last_bytes: int = 0  # what its last process had grown to
    gpu_need: int = 0  # bytes on its device; 0: it runs on the CPU
    gpu: Gpu | None = None  # on which they were reserved last
    draining: bool = False  # it is unloaded as soon as its running tasks are done
    tasks: int = 0  # tasks that use it now
    waiting: int = 0  # tasks and requests that wait for it to load
    task_ms: int = -ONLINE_MS  # when a task last needed it
    kept: int = 0  # processes that the scheduler wants
    is_single: bool = False  # its process is the only one in the cluster
    may_sleep: bool = False
    has_obstacle: bool = False  # to its sleep, such as data outside a volume
    replaces: Key | None = None  # the version that ends when this one serves, or has just begun to
    is_assigned: bool = True  # False: it only finishes its tasks
    displaced: list[Key] = []  # that one, and the apps with state, if they were ended for this load
    is_pinned: bool = False  # it runs on reserved GPUs
    is_stepwise: bool = False  # its open requests are polled, which keeps `online_ms` recent
    was_kept: bool = False  # the scheduler has stopped keeping it
    load_ms: int = 0  # how long the last load took
    loaded_ms: int = 0  # when it was loaded
    used_ms: int = 0  # when it was needed last
    online_ms: int = -ONLINE_MS  # when it last served an online request
    asked_ms: int | None = None  # when a task or request last needed any version; None: never
    pause_ms: int = 0  # the longest time between two of those
    requested_ms: int | None = None  # since when an online request has waited for it to load

    def count(self, *states: ProcessState) -> int:
        return sum(one.state in states for one in self.records)

    @property
    def processes(self) -> int:
        """Those that serve, or are about to."""
        return self.count("waiting", "starting", "serving")

    @property
    def started(self) -> int:
        """Those of them that no longer wait for memory."""
        return self.count("starting", "serving")

    @property
    def is_loaded(self) -> bool:
        return any(one.state == "serving" for one in self.records)

    @property
    def is_starting(self) -> bool:
        """Whether its memory is reserved, but the tasks that wait for it have not begun yet."""
        return self.processes > 0 and (self.waiting > 0 or not self.is_loaded)

    @property
    def draining_without_deadline(self) -> int:
        """How many processes have an optional stop, and still finish long work."""
        return sum(one.is_draining_without_deadline for one in self.records)

    @property
    def has_long_work(self) -> bool:
        return any(one.has_long_work for one in self.records if not one.is_leaving)

    @property
    def staying(self) -> list[ProcessRecord]:
        """The processes that have memory once the stops under way are over. A standby has none
        reserved."""
        return [one for one in self.records if one.state != "standby" and not one.is_leaving]

    @property
    def staying_bytes(self) -> int:
        return sum(map(self.bytes_of, self.staying))

    @property
    def measured_bytes(self) -> int:
        """What those processes hold now, without what is only reserved for them."""
        return sum(one.measured_bytes for one in self.staying)

    @property
    def present_bytes(self) -> int:
        """The memory of the processes that have started, and have not exited."""
        return sum(self.bytes_of(one) for one in self.records if one.state not in ("standby", "waiting"))

    def bytes_of(self, process: ProcessRecord) -> int:
        """An app with state counts as measured, so that none is ended for a rounded-up need."""
        is_exact = self.is_single and process.state == "serving" and process.measured_bytes > 0
        return max(0 if is_exact else self.need, process.expected_bytes, process.measured_bytes)

    def unfilled_bytes(self, process: ProcessRecord) -> int:
        """What a process is still expected to take of the machine's free memory."""
        size = process.expected_bytes if process.state == "serving" else self.bytes_of(process)
        return max(0, size - process.measured_bytes)

    def is_busy(self, now_ms: int) -> bool:
        is_wanted = self.tasks > 0 or self.kept > 0 or self.is_single
        return is_wanted or now_ms - self.online_ms < ONLINE_MS or self.has_long_work

    def has_open_calls(self, now_ms: int) -> bool:
        return self.is_stepwise and now_ms < self.online_ms + ONLINE_MS
