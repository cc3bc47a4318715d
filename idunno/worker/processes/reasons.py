"""Why a worker stops a process. The kind of a reason decides what the stop may cut off."""

from __future__ import annotations

from typing import Final, Literal, NamedTuple

from idunno.base.times import age_text


class Reason(NamedTuple):
    """The reason for one stop. An `ordered` or `needed` stop ends open work after the drain. An
    `optional` one, which only saves resources, waits for it."""

    kind: Literal["ordered", "needed", "optional"]
    cause: str  # as in ProcessEnd
    text: str

    @property
    def is_optional(self) -> bool:
        return self.kind == "optional"


UNASSIGNED: Final = Reason("ordered", "unassigned", "its version was stopped, replaced, removed or moved")
STOPPED: Final = Reason("ordered", "stop", "a user has stopped the deployment")
NODE_STOP: Final = Reason("ordered", "node-stop", "its node was stopped")
SETTINGS: Final = Reason("ordered", "settings", "its settings have changed")
RESTART: Final = Reason("ordered", "restart", "a user has restarted it")
ONE_PROCESS: Final = Reason("ordered", "settings", "its settings now allow only one process")
VOLUME: Final = Reason("ordered", "volume", "its volume was needed for another version, a move or a restore")
KEPT_FILES: Final = Reason("ordered", "volume", "it lacks the files that another process has written")
CARDS: Final = Reason("ordered", "gpus", "its GPUs are no longer reserved for it")
CHECK_DONE: Final = Reason("ordered", "check", "it was started only to check the version")

NOT_STARTED: Final = Reason("needed", "cancelled", "its start was cancelled")
LOAD_FAILED: Final = Reason("needed", "load", "its load has failed")
VERSION_FAILED: Final = Reason("needed", "load", "its version could not be set up")
TASK: Final = Reason("needed", "task", "a task has crashed it, timed out, or could not be cancelled")
NOT_NEEDED: Final = Reason("needed", "unused", "it was prepared, and was not needed")

SCALE_DOWN: Final = Reason("optional", "scale-down", "fewer processes were needed")
IDLE: Final = Reason("optional", "idle", "it was idle, and loads quickly")

CRASH_CAUSE: Final = "crash"
MEMORY_CAUSE: Final = "memory"

GROWTH: Final = Reason("needed", MEMORY_CAUSE, "the processes on its worker had outgrown the memory for models")
REPLACED: Final = Reason("needed", "replaced", "there was no memory for both it and the version that replaces it")


def superseded_by(version: int) -> Reason:
    return Reason("ordered", "deploy", f"version {version} serves instead")


def crash(how: str) -> Reason:
    return Reason("needed", CRASH_CAUSE, f"it has died: {how}")


def sick(symptom: str) -> Reason:
    return Reason("needed", "health", symptom)


def memory_for(model: str, version: int) -> Reason:
    return Reason("needed", MEMORY_CAUSE, f"{model} version {version} needed its memory")


def sleep(after_s: int) -> Reason:
    return Reason("optional", "sleep", f"it went to sleep after {age_text(1000 * after_s)} without work")


def threads(count: int) -> Reason:
    return Reason("optional", "threads", f"the threads of each process were set to {count}")
