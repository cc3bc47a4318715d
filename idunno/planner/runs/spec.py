"""How a version runs, as one value (`idunno docs internals/deploy`)."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field

from idunno.models.hosted.access import NO_ACCESS, Access
from idunno.models.hosted.config import NO_CONFIG, ModelConfig
from idunno.models.hosted.needs import StatedNeeds
from idunno.models.hosted.replication import WorkerCounts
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
    config: ModelConfig  # the settings of its name
    own_variables: Mapping[str, str]  # those that its files store
    # The rest is what applies, from all sources.
    variables: Mapping[str, str]
    secrets: tuple[str, ...]
    ports: tuple[int, ...]
    needs: StatedNeeds  # what it leaves open is inherited from the serving version
    counts: WorkerCounts
    processes: int  # the most on a worker; 0: as many as fill its cores
    machine_version: int  # the state machine version from which every worker obeys its files; 0 if all do

    @property
    def overridden(self) -> ModelConfig:
        """The settings of the name that this deploy replaces."""
        names = {*self.launch.env, *self.flags.access.secret_names}
        counts = self.config.counts if any(self.flags.counts) else WorkerCounts()
        return ModelConfig(
            env={name: value for name, value in self.config.env.items() if name in names},
            secrets=tuple(name for name in self.config.secrets if name in names),
            workers=counts.wanted,
            min_workers=counts.minimum,
            max_workers=counts.maximum,
        )


def run_spec(runtime: str, files: RunFiles, flags: RecordedFlags, config: ModelConfig = NO_CONFIG) -> RunSpec:
    """Combine the sources. A flag wins, then a setting of the name, then model.toml. Ports add up,
    and the three worker counts come from one source. Raises InvalidArgument, OSError."""
    launch, toml = files.launch, files.toml
    secrets_of_name = [name for name in config.secrets if name not in launch.env]
    secrets = tuple(dict.fromkeys([*flags.access.secret_names, *secrets_of_name]))
    variables = files.variables(config.env)
    of_image = StatedNeeds(container=launch.container.architecture if launch.container else "")
    return RunSpec(
        runtime=runtime,
        launch=launch,
        flags=flags,
        config=config,
        own_variables=files.variables(),
        variables={name: value for name, value in variables.items() if name not in secrets},
        secrets=secrets,
        ports=tuple(sorted({*flags.access.ports, *config.network})),
        needs=of_image.before(flags.needs).before(toml.needs),
        counts=flags.counts.before(config.counts),
        processes=toml.processes,
        machine_version=max(toml.machine_version, launch.machine_version),
    )
