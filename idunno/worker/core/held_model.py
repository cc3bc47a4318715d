"""What the memory accounts of a worker (model_memory.py) know of one version."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final, Literal, Protocol, TypeAlias

import msgspec

from idunno.models.hosted.devices import Gpu

ONLINE_MS: Final = 1_000
"""A model that served an online request this recently counts as having tasks."""

ProcessState: TypeAlias = Literal["standby", "starting", "serving", "stopping"]


class ProcessRecord(Protocol):
    """What the accounts read of a process. processes/life_cycle.py has the whole record."""

    @property
    def state(self) -> ProcessState: ...


class Model(msgspec.Struct):
    """A version that the worker holds. Times are in ms of one steady clock."""

    need: int  # bytes of one process
    records: Sequence[ProcessRecord]  # the live list of its host
    is_measured: bool = False
    gpu_need: int = 0  # bytes on its device; 0: it runs on the CPU
    gpu: Gpu | None = None  # on which they were reserved last
    load_unreported: bool = False  # it was loaded since the last report
    draining: bool = False  # it is unloaded as soon as its running tasks are done
    tasks: int = 0  # tasks that use it now
    waiting: int = 0  # tasks and requests that wait for it to load
    task_ms: int = -ONLINE_MS  # when a task last needed it
    kept: int = 0  # processes that the scheduler wants
    is_single: bool = False  # its process is the only one in the cluster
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
        return self.count("starting", "serving")

    @property
    def is_loaded(self) -> bool:
        return any(one.state == "serving" for one in self.records)

    @property
    def is_starting(self) -> bool:
        """Whether its memory is reserved, but the tasks that wait for it have not begun yet."""
        return self.processes > 0 and (self.waiting > 0 or not self.is_loaded)

    @property
    def reserved(self) -> int:
        """The bytes of its processes, until they exit. A standby has none reserved."""
        return self.need * self.count("starting", "serving", "stopping")

    def has_open_calls(self, now_ms: int) -> bool:
        return self.is_stepwise and now_ms < self.online_ms + ONLINE_MS
