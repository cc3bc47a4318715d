"""How a version runs, as one value (docs/internals/deploy.md)."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field

from idunno.models.hosted.access import NO_ACCESS, Access
from idunno.models.hosted.needs import StatedNeeds
from idunno.models.hosted.replication import WorkerCounts
from idunno.models.hosted.variables import VARIABLES_SINCE
from idunno.models.kinds.launch import Launch
from idunno.models.kinds.run_files import RunFiles


@dataclass(frozen=True, slots=True)
class RecordedFlags:
    """The flags of a deploy that the version's record keeps. Its files keep the others."""

    access: Access = NO_ACCESS
    needs: StatedNeeds = field(default_factory=StatedNeeds)
    counts: WorkerCounts = field(default_factory=WorkerCounts)


@dataclass(frozen=True, slots=True)
class RunSpec:
    """How a version runs, whether it is planned or stored."""

    runtime: str  # its kind
    launch: Launch  # the project's start, with `--web`, `--route` and `--env`
    flags: RecordedFlags
    # The rest is what applies, from all sources.
    variables: Mapping[str, str]
    secrets: tuple[str, ...]
    ports: tuple[int, ...]
    needs: StatedNeeds  # what it leaves open is inherited from the serving version
    counts: WorkerCounts
    processes: int  # the most on a worker; 0: as many as fill its cores
    machine_version: int  # the state machine version from which every worker obeys its files


def run_spec(runtime: str, files: RunFiles, flags: RecordedFlags) -> RunSpec:
    """Combine the sources: a flag wins over model.toml. Raises InvalidArgument, OSError."""
    variables = {**files.toml.env, **files.launch.env}
    return RunSpec(
        runtime=runtime,
        launch=files.launch,
        flags=flags,
        variables=variables,
        secrets=flags.access.secret_names,
        ports=flags.access.ports,
        needs=flags.needs.before(files.toml.needs),
        counts=flags.counts,
        processes=files.toml.processes,
        machine_version=max(files.toml.machine_version, VARIABLES_SINCE if variables else 0),
    )
