"""Serves the RPCs for secrets, and decrypts them for this node's models. No response has one."""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping
from typing import Final

import msgspec

from idunno.base.errors import Conflict, ModelFailed, PermissionDenied
from idunno.base.ids import Index, NodeId, check_label
from idunno.base.text import one_line, some_of
from idunno.base.times import iso_time
from idunno.coordinator.owners import model_owners
from idunno.coordinator.ports import is_forwarded
from idunno.coordinator.state_machine import trust
from idunno.coordinator.state_machine.reading import owns
from idunno.coordinator.state_machine.schema.effects import Effect, RosterChanged, SecretSet
from idunno.coordinator.state_machine.schema.records import MOVED, ModelRecord, deployer_of
from idunno.coordinator.state_machine.schema.secret_commands import RemoveSecret, SetSecret
from idunno.coordinator.state_machine.state.secrets import SecretRecord, env_file_name, variables_in
from idunno.features.secrets import api
from idunno.features.secrets.core.sealing import KEY_FILE, seal, unseal
from idunno.features.secrets.service.key_ring import KeyRing
from idunno.models.hosted.variables import checked_variables
from idunno.node.system.context import NodeContext
from idunno.wire.calls import Actor, Call, Empty, Method, left_s
from idunno.wire.fan_out import ask_all
from idunno.worker.hosting.host import ModelHost

ASK_S: Final = 5.0
LISTED_MAX: Final = 20
"""Restarts in a response."""


class SecretService:
    """Serves the RPCs on secrets, and unseals them for this node's models."""

    def __init__(self, node: NodeContext, keys: KeyRing, host: Callable[[str, int], ModelHost | None]) -> None:
        self._node = node
        self._keys, self._host = keys, host
        node.applier.subscribe(self._follow, RosterChanged, SecretSet)
        node.server.register(api.SET_SECRET, self._set)
        node.server.register(api.REMOVE_SECRET, self._remove)
        node.server.register(api.SECRETS, self._list)
        node.server.register(api.SEAL_ENV, self._seal_env)
        node.server.register(api.RESTARTS, self._restarts)

    async def values_of(self, version: ModelRecord, records: list[SecretRecord]) -> dict[str, str]:
        """Decrypt secrets of this version. Raises ModelFailed if a key is missing."""
        values: dict[str, str] = {}
        for record in records:
            if (key := await self._keys.key_of(record.sealed)) is None:
                names = some_of(version.access.env_file) if record.is_env_file else record.name
                raise ModelFailed(
                    f"its secret {names} cannot be decrypted, because no reachable node has the key ({KEY_FILE}): "
                    f"start a node that has it, or {_how_to_set(version, record)}"
                )
            found = unseal(key, record.sealed_for or record.owner, record.sealed_as or record.name, record.sealed)
            values |= {name: found[name] for name in variables_in(record, version) if name in found}
        return values

    async def kept(self, model: str, actor: Actor, names: Collection[str]) -> dict[str, str]:
        """Those of the serving version's own secrets that this user may give to another version or
        to the name: all if they are that user's, or were transferred. Raises ModelFailed."""
        machine = self._node.machine
        serving = machine.registry.find(model)
        if not names or serving is None or serving.denied == trust.REVOKED or not owns(machine, actor, model):
            return {}
        if serving.custody != MOVED and (serving.custody or deployer_of(serving) != actor.name):
            return {}
        values = await self.values_of(serving, machine.secrets.of_version(serving))
        return {name: value for name, value in values.items() if name in names}

    async def sealed(self, user: str, name: str, value: str, timeout_s: float, *, like: bytes = b"") -> bytes:
        """Encrypt a secret, if possible with the key of `like`. Raises InvalidArgument."""
        values = checked_variables({name: value})
        return seal(await self._keys.durable_key(timeout_s, like=like), user, name, values)

    async def to_mask(self, model: str, number: int) -> Mapping[str, str]:
        """The secrets of a version and of its name. Raises IdunnoError."""
        machine = self._node.machine
        version = machine.registry.version(model, number)
        if version is None or version.denied:
            raise PermissionDenied(version.denied if version else "the version was removed: see `idunno models`")
        of_name = machine.secrets.of_name(model, machine.configs.of(model))
        return await self.values_of(version, [*of_name, *machine.secrets.of_version(version)])

    def _follow(self, index: Index, effect: Effect) -> None:
        self._keys.may_lack.set()

    # -- for clients -------------------------------------------------------------------------------

    async def _user[Q: msgspec.Struct](self, call: Call[Q]) -> str:
        """The caller, once this node is up to date. Raises PermissionDenied."""
        machine = await self._node.cluster.read(left_s(call))
        trust.check_user(machine, call.actor.name)
        return call.actor.name

    def _versions_with(self, user: str, name: str) -> list[ModelRecord]:
        machine = self._node.machine
        own = [version for version in trust.versions_of(machine, user) if name in version.access.secrets]
        return own + [
            one for model in trust.followers(machine, user, name) for one in machine.requested_versions(model)
        ]

    async def _set(self, call: Call[api.PutSecret]) -> Empty:
        user, name = await self._user(call), call.request.name
        command = SetSecret(name, await self.sealed(user, name, call.request.value, left_s(call)))
        await self._node.cluster.propose(
            command, actor=call.actor, request=call.request.request, timeout_s=left_s(call)
        )
        return Empty()

    async def _remove(self, call: Call[api.DropSecret]) -> Empty:
        user, name = await self._user(call), call.request.name
        versions = self._versions_with(user, name)
        running = sorted({one.model for one in versions if one.workers and one.state != "failed"})
        if running and not call.request.force:
            raise Conflict(
                f"{name} is in use by {some_of(running)}: run `idunno config {running[0]} --unset secret.{name}` "
                f"first, or stop what uses it with `idunno secret rm {name} --force`"
            )
        command = RemoveSecret(name)
        await self._node.cluster.propose(
            command, actor=call.actor, request=call.request.request, timeout_s=left_s(call)
        )
        return Empty()

    async def _list(self, call: Call[Empty]) -> api.SecretList:
        user = await self._user(call)
        versions = trust.versions_of(self._node.machine, user)
        copies = self._copies(user)

        def info(record: SecretRecord) -> api.SecretInfo:
            models = {version.model for version in versions if record.name in version.access.secrets}
            models.update(trust.followers(self._node.machine, user, record.name))
            return api.SecretInfo(record.name, iso_time(record.at_ms), sorted(models), copies.get(record.name, []))

        own = [
            record for record in self._node.machine.secrets.records() if record.owner == user and not record.is_env_file
        ]
        return api.SecretList([info(record) for record in sorted(own, key=lambda record: record.name)])

    def _copies(self, user: str) -> dict[str, list[str]]:
        """For each secret, the models that have a copy which this user has given."""
        machine, copies = self._node.machine, dict[str, list[str]]()
        for model in sorted(model_owners(machine)):
            held = machine.secrets.of_name(model, machine.configs.of(model))
            if (serving := machine.registry.find(model)) is not None:
                held += machine.secrets.of_version(serving)
            for name in {
                record.name
                for record in held
                if record.sealed_for == user and model not in trust.followers(machine, user, record.name)
            }:
                copies.setdefault(name, []).append(model)
        return copies

    async def _seal_env(self, call: Call[api.EnvFile]) -> api.SealedEnv:
        user, model = await self._user(call), check_label("model", call.request.model)
        kept = await self.kept(model, call.actor, call.request.kept)
        values, serving = checked_variables(kept | call.request.values), self._node.machine.registry.find(model)
        name = env_file_name(model, serving.version if serving else 0)
        old = record.sealed if (record := self._node.machine.secrets.find(user, name)) else b""
        sealed = seal(await self._keys.durable_key(left_s(call), like=old), user, name, values)
        return api.SealedEnv(sealed, sealed == old, tuple(kept))

    async def _restarts(self, call: Call[api.AskRestarts]) -> api.Restarts:
        versions = self._versions_with(await self._user(call), call.request.name)
        return await self.restarts_of(versions, api.RESTARTS, call)

    async def restarts_of[Q: msgspec.Struct](
        self, versions: list[ModelRecord], method: Method[Q, api.Restarts], call: Call[Q]
    ) -> api.Restarts:
        """Where these versions still have earlier values. Their workers get the same call."""
        roster = self._node.machine.roster
        pending, failed, delayed = list[str](), list[str](), list[str]()
        for version in versions:
            where = f"{version.model} version {version.version} on {roster.name(self._node.id)}"
            if (host := self._host(version.model, version.version)) is None:
                continue
            if why := host.restarts.why_outdated:
                failed.append(f"{where} keeps the earlier value: {one_line(why)}")
                if not host.restarts.error:
                    delayed.append(failed[-1])
            elif host.restarts.is_pending:
                pending.append(where)
        if not is_forwarded(call):

            async def ask(node: NodeId) -> api.Restarts:
                return await self._node.peers.to(node).call(method, call.request, timeout_s=ASK_S, actor=call.actor)

            workers = {worker.node for version in versions for worker in version.workers} - {self._node.id}
            responses, errors = await ask_all(sorted(workers.intersection(roster.present_nodes())), ask)
            pending += [f"{roster.name(node)}, which does not respond" for node in errors]
            for response in responses.values():
                pending += response.pending
                failed += response.failed
                delayed += response.delayed
        return api.Restarts(pending[:LISTED_MAX], failed[:LISTED_MAX], delayed[:LISTED_MAX])


def _how_to_set(version: ModelRecord, record: SecretRecord) -> str:
    if record.is_env_file or record.sealed_as:
        return "deploy it again with --env-file"
    copy = (
        f", and then `idunno config {version.model} --secret {record.name}`"
        if record.sealed_for and not record.follows
        else ""
    )
    return f"run `idunno secret set {record.name}`{copy}"
