"""Serves the RPCs that show and change the settings of a name. No response has a secret."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

import msgspec

from idunno.base.errors import Conflict, NotFound, NotReady, PermissionDenied
from idunno.coordinator.ports import is_forwarded
from idunno.coordinator.state_machine import fitting, permissions, reading, trust
from idunno.coordinator.state_machine.ownership import owner_of
from idunno.coordinator.state_machine.schema.configs import SetConfig, Takeover
from idunno.coordinator.state_machine.schema.records import NEVER_SERVED, ModelRecord
from idunno.coordinator.state_machine.schema.team_commands import MODEL
from idunno.coordinator.state_machine.state.registry_state import reason_of
from idunno.coordinator.state_machine.state.secrets import name_holder
from idunno.features.config import api
from idunno.features.config.service.notices import notices
from idunno.features.config.service.processes import following_settings
from idunno.features.discarded.service.survey import Survey
from idunno.features.secrets.api import Restarts
from idunno.features.secrets.service.handlers import SecretService
from idunno.models.hosted.variables import checked_variables
from idunno.node.system.context import NodeContext
from idunno.scheduler.api.calls import ByModel
from idunno.wire.calls import Call, left_s
from idunno.worker.hosting.host import ModelHost

WAKE_S: Final = 0.5
"""The load continues after that, and the client asks again."""


class ConfigService:
    """The handlers of `idunno config`."""

    def __init__(self, node: NodeContext, secrets: SecretService, host: Callable[[str, int], ModelHost | None]) -> None:
        self._node, self._secrets, self._host = node, secrets, host
        node.server.register(api.GET_CONFIG, self._get)
        node.server.register(api.SET_CONFIG, self._set)
        node.server.register(api.CONFIG_RESTARTS, self._restarts)

    async def _get(self, call: Call[ByModel]) -> api.StoredConfig:
        machine, model = await self._node.cluster.read(left_s(call)), call.request.model
        config, serving = machine.configs.of(model), machine.registry.find(model)
        copies = {one.sealed for one in machine.secrets.of_version(serving)} if serving and serving.custody else set()
        replaced = [one.name for one in machine.secrets.of_name(model, config) if one.sealed in copies]
        owner, is_stopped = owner_of(machine, MODEL, model), machine.registry.is_stopped(model)
        fields = msgspec.to_builtins(config)
        return api.StoredConfig(owner, fields, replaced, is_stopped, machine.has_only_kept_files(model))

    async def _set(self, call: Call[api.ChangeConfig]) -> api.ConfigChanged:
        machine, change = await self._node.cluster.read(left_s(call)), call.request
        command = SetConfig(change.model, change.given, change.unset, cedes=change.cedes)
        permissions.check(command, call.actor, machine)  # before anything is decrypted
        trust.check_user(machine, call.actor.name)
        names = checked_variables(dict.fromkeys(change.given.secrets, ""))
        sealed = {name: value for name in names if (value := await self._sealed(call, name))}
        given = msgspec.structs.replace(change.given, secrets=tuple(sealed))
        command = msgspec.structs.replace(command, given=given, sealed=sealed)
        before, warnings = machine.configs.of(change.model), list[str]()
        if set(change.given.volumes) - set(before.volumes) and machine.registry.find(change.model) is not None:
            command = msgspec.structs.replace(command, takeover=await self._takeover(call, warnings.append))
        secrets = list(machine.secrets.of_name(change.model, before))
        await self._node.cluster.propose(command, actor=call.actor, request=change.request, timeout_s=left_s(call))
        machine = await self._node.cluster.read(left_s(call))
        has_new_secret = secrets != list(machine.secrets.of_name(change.model, before))
        done = notices(machine, command, before, call.actor.name, has_new_secret=has_new_secret)
        done.warnings.extend(warnings)
        done.warnings.extend(
            f"you have no secret {name}, so it keeps its value" for name in names.keys() - sealed.keys()
        )
        return msgspec.structs.replace(done, takeover=command.takeover.name if command.takeover else "")

    async def _takeover(self, call: Call[api.ChangeConfig], warn: Callable[[str], None]) -> Takeover | None:
        survey = await Survey.of(self._node, call.request.model)
        try:
            return survey.takeover(call.actor)
        except Conflict as error:
            if survey.may_have_files:
                warn(f"the new paths do not take over the app's files, because {error}")
            return None

    async def _sealed(self, call: Call[api.ChangeConfig], name: str) -> bytes:
        """The value in the request, or the caller's own, or that of the serving version.
        b"": there is none, and the name keeps its copy. Raises NotFound."""
        secrets, user, model = self._node.machine.secrets, call.actor.name, call.request.model
        value = call.request.values.get(name)
        if value is None and not call.request.from_version and (own := secrets.find(user, name)) is not None:
            return own.sealed
        if value is None:
            value = (await self._secrets.kept(model, call.actor, [name])).get(name)
        old = secrets.find(name_holder(model), name)
        if value is None and (old is None or call.request.unset):
            raise NotFound(f"you have no secret {name} to copy: run `idunno secret set {name}` first")
        if value is None:
            return b""
        return await self._secrets.sealed(user, name, value, left_s(call), like=old.sealed if old else b"")

    async def _restarts(self, call: Call[ByModel]) -> Restarts:
        machine, model = await self._node.cluster.read(left_s(call)), call.request.model
        if fitting.why_volume_is_away(machine, model):  # it has no process to wait for
            return Restarts()
        following = following_settings(machine, model)
        versions = [one for one in machine.versions_in_use(model) if one in following and not one.unloaded_by]
        if versions and not reading.owns(machine, call.actor, model):  # an error may quote its log
            raise PermissionDenied(f"model {model} belongs to {versions[0].owner}: ask that user or an admin")
        loading = [version for version in versions if not await self._try_if_unloaded(version)]
        found = await self._secrets.restarts_of(versions, api.CONFIG_RESTARTS, call)
        found.pending.extend(f"{model} version {version.version}, which was unloaded" for version in loading)
        for version in versions:
            if is_forwarded(call) or version.before == NEVER_SERVED:  # its deploy reports on it
                continue
            if version.state == "failed":
                found.failed.append(f"version {version.version} has failed: {reason_of(version)}")
            elif version.state != "deployed" and not fitting.why_none(machine.roster, version):
                found.pending.append(f"{model} version {version.version}")
        return found

    async def _try_if_unloaded(self, version: ModelRecord) -> bool:
        """An idle model has no process that would show a bad setting, so its first worker loads
        it. Returns False while that lasts."""
        present = self._node.machine.roster.present_nodes()
        first = next((one.node for one in version.workers if one.state == "ready" and one.node in present), None)
        host = self._host(version.model, version.version)
        if first != self._node.id or host is None or not host.restarts.is_untried:
            return True
        try:
            await host.wake(WAKE_S)
        except NotReady:
            return False
        return True
