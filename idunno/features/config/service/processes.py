"""Gives this node's model processes their settings: those of the version, and of its name."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from typing import Final

from idunno.base.errors import ModelFailed, PermissionDenied
from idunno.base.ids import Index
from idunno.coordinator.state_machine import trust
from idunno.coordinator.state_machine.machine_state import MachineState
from idunno.coordinator.state_machine.schema.effects import Effect, ModelChanged, RosterChanged
from idunno.coordinator.state_machine.schema.records import ModelRecord, ports_of
from idunno.coordinator.state_machine.state.secrets import SecretRecord
from idunno.features.secrets.service.handlers import SecretService
from idunno.models.hosted.config import NO_CONFIG
from idunno.models.hosted.links import links_in
from idunno.models.hosted.web import WEB
from idunno.models.timeouts import TimeoutSettings
from idunno.node.system.context import NodeContext
from idunno.scheduler.core.common.messages import Assignment
from idunno.scheduler.state.unconfined import runs_code
from idunno.worker.caches import caches_of
from idunno.worker.core.model_memory import Key
from idunno.worker.core.process_spec import ProcessSettings, Revision
from idunno.worker.hosting.host import ModelHost
from idunno.worker.hosting.restarts import SettingsSource
from idunno.worker.hosting.volume_access import VolumeAccess
from idunno.worker.processes import reasons
from idunno.worker.processes.reasons import Reason

READ_S: Final = 30.0


class ClusterSettings(SettingsSource):
    """The settings in the state machine. `unconfined`: why this node has no sandbox, or ""."""

    def __init__(
        self,
        node: NodeContext,
        secrets: SecretService,
        host: Callable[[str, int], ModelHost | None],
        unconfined: str,
        volumes: VolumeAccess,
        origins: Callable[[], list[str]],  # those of this node's gateway, as in Serving
    ) -> None:
        self.volumes = volumes
        self._origins = origins
        self._node, self._secrets, self._host, self._unconfined = node, secrets, host, unconfined
        node.applier.subscribe(self._follow, ModelChanged, RosterChanged)

    def revision(self, key: Key) -> object:
        version = self._node.machine.registry.version(*key)
        if version is None or version.denied:
            return None
        return _revision(self._plain(version), self._secrets_of(version))

    async def read(self, assignment: Assignment) -> Revision:
        key, machine = (assignment.model, assignment.version), self._node.machine
        has_settings = assignment.access.secret_names or assignment.has_settings
        if self.revision(key) is None and not (has_settings or assignment.has_volume):
            plain = ProcessSettings(ports=assignment.access.ports)
            return Revision(_revision(plain, {}), plain)
        lacks_volume = assignment.has_volume and not machine.has_volume(assignment.model)
        if self.revision(key) is None or lacks_volume:  # the scheduler may be ahead of this node
            await self._node.cluster.read(READ_S)
        version = machine.registry.version(*key)
        if version is None or version.denied:
            raise PermissionDenied(version.denied if version else "the version was removed: see `idunno models`")
        self._check_confined(version)
        plain, of_name, own = self._plain(version), self._name_secrets(version), machine.secrets.of_version(version)
        revision = _revision(plain, self._secrets_of(version))
        name_secrets = await self._secrets.values_of(version, of_name)
        secrets = await self._secrets.values_of(version, own)
        whole = replace(plain, name_secrets=name_secrets, secrets=secrets, likely_target=self._likely_target(version))
        return Revision(revision, whole)

    def targets(self, model: str) -> list[str]:
        return self._node.machine.configs.of(model).targets

    def allows(self, key: Key, settings: ProcessSettings) -> bool:
        version = self._node.machine.registry.version(*key)
        if version is None:
            return True
        if settings.volumes and not self._node.machine.configs.of(version.model).volumes:
            return False
        unset_ports = set(settings.ports).difference(ports_of(version))
        return not trust.ungranted(self._node.machine, version.owner, unset_ports)

    def why_unassigned(self, key: Key) -> Reason:
        serving = self._node.machine.registry.find(key[0])
        if serving is not None and serving.configured.is_stopped:
            return reasons.STOPPED
        if serving is not None and serving.version != key[1]:
            return reasons.superseded_by(serving.version)
        return reasons.UNASSIGNED

    def _plain(self, version: ModelRecord) -> ProcessSettings:
        """Without the secrets. A setting that means nothing to the kind restarts no process."""
        config, has_code = self._node.machine.configs.of(version.model), runs_code(version.runtime)
        variables = config.env | (version.settings or NO_CONFIG).env if has_code else {}
        return ProcessSettings(
            variables={name: value for name, value in variables.items() if name not in version.access.secret_names},
            ceded=version.ceded if has_code else (),
            ports=ports_of(version) if has_code else version.access.ports,
            memory_bytes=config.memory,
            timeouts=TimeoutSettings.of(config, has_cards=bool(version.needs.gpus)),
            health=config.health if version.runtime == WEB else "",
            volumes=config.volumes if has_code else (),
            keeps=has_code and self._node.machine.has_volume(version.model),
            is_ephemeral=has_code and config.ephemeral and self._node.machine.volumes.find(version.model) is not None,
            no_secondary=has_code and config.no_secondary,
            hosts=config.hosts,
            served_at=self._served_at(version.model) if version.runtime == WEB else (),
            links=tuple(sorted(links_in(config.links))) if version.needs.container else (),
            caches=caches_of(self._node.machine, version),
        )

    def _served_at(self, model: str) -> tuple[str, ...]:
        """The host names of the addresses that a deploy prints."""
        domain = self._node.machine.domain.active
        of_node = [origin.partition("://")[2].rpartition(":")[0] for origin in self._origins()] or ["127.0.0.1"]
        own = (domain.host_of(model),) if domain else (f"{model.lower()}.localhost", *of_node)
        return tuple(filter(None, dict.fromkeys((*self._node.machine.configs.of(model).hosts, *own))))

    def _likely_target(self, version: ModelRecord) -> str:
        """The only other web app, unless a link to it would replace one that is in use."""
        if version.runtime != WEB:
            return ""
        others = {one.model for one in self._node.machine.registry.each() if one.runtime == WEB} - {version.model}
        linked = self.targets(version.model) if version.needs.container else ()
        return others.pop() if len(others) == 1 and others.isdisjoint(linked) else ""

    def _name_secrets(self, version: ModelRecord) -> list[SecretRecord]:
        config = self._node.machine.configs.of(version.model)
        records = self._node.machine.secrets.of_name(version.model, config) if runs_code(version.runtime) else []
        replaced = {*(version.settings or NO_CONFIG).env, *version.access.secret_names}
        return [record for record in records if record.name not in replaced]

    def _secrets_of(self, version: ModelRecord) -> dict[str, SecretRecord]:
        of_name = {record.name: record for record in self._name_secrets(version)}
        return of_name | self._node.machine.secrets.by_variable(version)

    def _check_confined(self, version: ModelRecord) -> None:
        """A variable can make an admin's code run other code. Raises ModelFailed."""
        if (
            self._unconfined
            and runs_code(version.runtime)
            and self._node.machine.configs.record(version.model).is_by_user
        ):
            raise ModelFailed(
                f"this worker has no sandbox, because {self._unconfined}; so only admins may give a model variables, "
                "secrets or ports: let one unset them all, and set them again"
            )

    def _follow(self, index: Index, effect: Effect) -> None:
        registry = self._node.machine.registry
        if isinstance(effect, ModelChanged):
            versions = following_settings(self._node.machine, effect.model)
        else:  # a grant may have ended
            versions = [version for version in registry.all_versions() if version.configured.has_varied]
        for version in versions:
            if (host := self._host(version.model, version.version)) is not None:
                host.restarts.on_hosts(self._node.machine.configs.of(version.model).hosts)
                host.restarts.check()


def following_settings(machine: MachineState, model: str) -> list[ModelRecord]:
    """The versions whose processes restart for new settings. A superseded one finishes its requests
    and jobs with those that it has, or a deploy would change a job's outputs halfway."""
    serving, pending = machine.registry.find(model), machine.registry.pending(model)
    numbers = {*(one.version for one in (serving, pending) if one is not None), *machine.pinned_versions(model)}
    return [one for one in machine.registry.versions(model) if one.version in numbers]


def _revision(plain: ProcessSettings, secrets: dict[str, SecretRecord]) -> object:
    """It stays equal if a secret only gets another holder, so a hand-over restarts nothing."""
    return plain, {name: (secret.sealed, secret.at_ms) for name, secret in secrets.items()}
