"""Chooses between one process and replicas for a new version of a web app, and says why."""

from __future__ import annotations

from typing import Final, NamedTuple

from idunno.models.hosted.config import ModelConfig
from idunno.models.hosted.replication import FREE, SINGLE, WorkerCounts, is_one_process
from idunno.models.hosted.volumes import stateless_conflict
from idunno.models.hosted.web import WEB
from idunno.models.kinds.launch import Launch
from idunno.planner.runs.spec import RunSpec
from idunno.scheduler.api.applications import StoredModel

HOW_TO_REPLICATE: Final = "if it keeps no state in memory or files, deploy it with `--workers N` for replicas"
REPLICATED: Final = "the app gets replicas, which share no memory or files"
_ONE_PROCESS: Final = "it gets one process, because of {}; requests wait while that starts"
ONE_IN_COMMAND: Final = "its command asks for one worker"


class Choice(NamedTuple):
    """How a version is deployed, and what its deployer is told."""

    replication: str
    counts: WorkerCounts  # for the version's record, so never those of its name
    note: str = ""
    warning: str = ""


def choose(launch: Launch, processes: int, counts: WorkerCounts, *, command: str = "") -> Choice:
    """The choice for an app. `processes`: as in its model.toml. `command`: what precedes the flags
    of the counts in messages."""
    if launch.engine is not None and processes <= 1:
        note = "" if any(counts) else "the engine gets one container; `--workers N` gives it replicas"
        return Choice(SINGLE, counts, note)
    if processes == 1 and counts.allow_only_one:
        return Choice(
            SINGLE, counts, f"the app gets one process, because of `processes = 1` and `{command}--workers 1`"
        )

    own_promise = _own_promise(launch, processes)
    if promise := _promise_in(counts, command) or own_promise:
        replication = FREE if own_promise else SINGLE
        if launch.workers == 1:
            return Choice(replication, counts, warning=f"{REPLICATED}, because of {promise}, although {ONE_IN_COMMAND}")
        how = "for one process, deploy it with `--workers 1`, and `processes = 1` in model.toml"
        return Choice(replication, counts, f"{REPLICATED}, because of {promise}; {how}")

    reason = f", because {ONE_IN_COMMAND}" if launch.workers == 1 else ""
    return Choice(SINGLE, counts, f"the app gets one process{reason}; {HOW_TO_REPLICATE}")


def _own_promise(launch: Launch, processes: int) -> str:
    """The promise that is stored with the version's files; "": there is none. The workers
    of a project's own server make none, since they share a disk, and replicas do not."""
    if processes > 1:
        return f"`processes = {processes}` in model.toml"
    if launch.route and launch.workers != 1:
        return "`--route`"
    return ""


def _promise_in(counts: WorkerCounts, command: str) -> str:
    if not counts.ask_for_several:
        return ""
    options = zip(("--workers", "--min-workers", "--max-workers"), counts, strict=True)
    return next(f"`{command}{flag} {count}`" for flag, count in options if count > 1)


def choice_for(spec: RunSpec) -> Choice:
    """The choice for a model of any kind."""
    if spec.config.volumes:
        replication = SINGLE if spec.runtime == WEB else FREE
        return Choice(replication, spec.flags.counts, _ONE_PROCESS.format("its volume"))
    if spec.runtime != WEB:
        return Choice(FREE, spec.flags.counts)
    command = "" if any(spec.flags.counts) else "config "
    choice = choose(spec.launch, spec.processes, spec.counts, command=command)
    return choice._replace(counts=spec.flags.counts)


def with_kept_files(model: str, spec: RunSpec, choice: Choice) -> Choice:
    """That choice, for a name with kept files. Raises Conflict if the version is stateless."""
    if spec.processes > 1 or (spec.runtime == WEB and choice.replication == FREE):
        raise stateless_conflict(model)
    return choice._replace(note=_ONE_PROCESS.format("the files that it keeps"))


def counts_of(stored: StoredModel) -> WorkerCounts:
    return WorkerCounts(stored.settings.workers, stored.settings.workers_min, stored.settings.workers_max)


def is_replicated_app(stored: StoredModel, config: ModelConfig) -> bool:
    """Whether it serves as an app that may be on several workers."""
    counts = counts_of(stored).before(config.counts)
    if stored.runtime != WEB or not stored.history.serving or counts.allow_only_one or config.volumes:
        return False
    return not is_one_process(stored.replication, counts)
