# The models as this node's gateway knows them.
#
# Rule 1: every node knows every model's signature: from its own process, or else from SDFS, where
#         it reads it once per version.
# Rule 2: a route never waits for its signature. It is marked pending, and sent again with it.
from __future__ import annotations

import asyncio
import logging
import time
from collections.abc import Callable
from typing import Final

import msgspec

from idunno.base.errors import IdunnoError
from idunno.base.tasks import Tasks
from idunno.coordinator.state_machine import fitting, hand_over
from idunno.coordinator.state_machine.machine import ClusterStateMachine
from idunno.coordinator.state_machine.schema.names import tracking_name
from idunno.coordinator.state_machine.schema.records import ModelRecord, deployer_of, ports_of
from idunno.coordinator.state_machine.schema.team_commands import MODEL
from idunno.coordinator.state_machine.state.registry_state import reason_of, stopped_reason
from idunno.features.volumes.core.views import copy_info
from idunno.features.volumes.core.words import in_words
from idunno.gateway.inference.core.request import ModelRoute
from idunno.ipc.patience import STRETCH_MAX
from idunno.models.hosted.links import reached_from
from idunno.models.hosted.stopping import WORK_S, stop_timeout_s
from idunno.models.hosted.web import WEB
from idunno.models.results import column_labels
from idunno.models.signature import Signature, rules_of, with_timeouts
from idunno.models.timeouts import LOAD_S, TimeoutSettings
from idunno.scheduler.state import gpu_room
from idunno.scheduler.state.unconfined import is_trusted
from idunno.scheduler.state.views import is_loading
from idunno.sdfs.client.file_client import FileClient
from idunno.worker.child.exchange import START_S
from idunno.worker.hosting.channels import ProcessChannels
from idunno.worker.hosting.loads import ROOM_S
from idunno.worker.storage import cache
from idunno.worker.storage.signatures import StoredSignature

log = logging.getLogger("idunno.gateway")

READ_S: Final = 2.0
"""Requests that need a signature wait this long."""
READ_AGAIN_S: Final = 10.0
SEE_WHY: Final = "it could not be loaded, and its owners and admins can see why"
"""In place of a load error, which may quote the model's code and variables."""
AGE_S: Final = 10.0
"""How often a reason with the age of a copy is renewed."""
READS_MAX: Final = 4
"""The limit on concurrent reads. A node that starts may have hundreds to read."""


class _VersionState:
    def __init__(self, record: ModelRecord) -> None:
        self.record = record
        self.signature: Signature | None = None
        self.read_task: asyncio.Task[None] | None = None
        self.was_tried = False


class GatewayRoutes:
    """`on_change` is called with a model whose route has changed."""

    def __init__(
        self,
        machine: ClusterStateMachine,
        channels: ProcessChannels,
        store: FileClient | None,
        on_change: Callable[[str], None],
    ) -> None:
        self._machine, self._channels, self._store = machine, channels, store
        self._on_change = on_change
        self._versions: dict[str, dict[int, _VersionState]] = {}  # by model and number
        self._targets: dict[str, list[str]] = {}  # of each model that has links
        self._aging: set[str] = set()  # the models whose reasons are about to be renewed
        self._reads, self._tasks = asyncio.Semaphore(READS_MAX), Tasks()

    def of(self, model: str) -> ModelRoute | None:
        """The model's route, or None if the model is gone."""
        registry, before = self._machine.registry, self._versions.pop(model, {})
        serving = registry.find(model)
        numbers = [] if serving is None else [serving.version, *self._machine.pinned_versions(model)]
        retiring = gpu_room.retiring_share(self._machine, serving) if serving and serving.needs.gpus else None
        if retiring is not None:
            numbers.append(retiring[0])
        versions: dict[int, _VersionState] = {}
        for number in dict.fromkeys(numbers):
            if (record := registry.version(model, number)) is not None:
                # A model of the same name may have been deployed again.
                is_known = number in before and before[number].record.files == record.files
                versions[number] = before.pop(number) if is_known else _VersionState(record)
                versions[number].record = record
        for gone in before.values():
            if gone.read_task is not None:
                gone.read_task.cancel()
        self._targets.pop(model, None)
        if not versions:
            return None
        self._versions[model] = versions
        if targets := self._machine.configs.of(model).targets:
            self._targets[model] = targets
        first, *others = map(self._build_route, versions.values())
        found = registry.rollout(model)
        rollout = (found.version, found.percent) if found is not None else retiring
        record = versions[first.version].record
        # A model that was given to a user must not thereby get that user's requests.
        owner = deployer_of(record) if self._machine.shares.of(MODEL, model).owners else record.owner
        is_admin = is_trusted(self._machine.roster, owner)
        return msgspec.structs.replace(
            first,
            others=tuple(others),
            rollout=rollout,
            has_rule=found is not None and bool(found.rule),
            owner=owner,
            owner_is_admin=is_admin,
            links_wake_s=self._links_wake_s(model, targets),
            public_owners=hand_over.public_owners(self._machine, model),
        )

    def callers_of(self, model: str) -> list[str]:
        """The models whose links lead here, also through others. Their timeouts have its wake."""
        return reached_from(self._direct_callers_of(model), self._direct_callers_of)

    def _direct_callers_of(self, model: str) -> list[str]:
        return [caller for caller, targets in self._targets.items() if model in targets]

    def following_roster(self) -> list[str]:
        """The models whose routes depend on the users or on what the present nodes have."""
        return [
            model
            for model, versions in self._versions.items()
            if any(version.record.needs for version in versions.values())
            or any(version.record.configured.has_volume for version in versions.values())
            or any(version.record.runtime == WEB or version.record.failures for version in versions.values())
        ]

    async def stop(self) -> None:
        await self._tasks.end()

    def _build_route(self, version: _VersionState) -> ModelRoute:
        record = version.record
        for channel in self._channels:
            if (channel.model, channel.version) == (record.model, record.version):
                version.signature = channel.signature
        ready = [self._machine.roster.name(worker.node) for worker in record.workers if worker.state == "ready"]
        if version.signature is None and version.read_task is None and ready and self._store is not None:
            version.read_task = self._tasks.begin(self._fetch(self._store, version), "signature for the gateway")
        signature = version.signature
        no_fit = self._why_nowhere(record)
        config = self._machine.configs.of(record.model)
        links = config.links if record.needs.container else {}
        if signature is not None:
            signature = with_timeouts(signature, TimeoutSettings.of(config, has_cards=bool(record.needs.gpus)))
        is_private = bool(record.failures) and not no_fit and self._machine.roster.has_non_admins()
        return ModelRoute(
            model=record.model,
            version=record.version,
            state="undeployed" if no_fit else record.state,
            reason=SEE_WHY if is_private else no_fit or reason_of(record),
            private_reason=reason_of(record) if is_private else "",
            owners=(record.owner, *self._machine.shares.co_owners(MODEL, record.model, record.owner)),
            is_public=config.public,
            fits_nowhere=bool(no_fit),
            loading=is_loading(record),
            is_unloaded=bool(record.unloaded_by),
            is_stopped=record.configured.is_stopped,
            signature=None
            if signature is None
            else msgspec.structs.replace(signature, labels=column_labels(signature)),
            digest="" if signature is None else rules_of(signature),
            signature_pending=signature is None and version.read_task is not None and not version.was_tried,
            is_tracked=self._machine.namespace.find(tracking_name(record.model)) is not None,
            has_network=bool(ports_of(record) or links) or record.configured.has_volume,
            has_volume=record.configured.has_volume,
            volume_holder=self._volume_holder(record),
            may_vary=bool(record.access.secrets or record.custody or record.configured.has_varied),
            holders=tuple(ready),
            wake_s=self._wake_s(record, version.signature),
            stop_s=self._stop_s(record) if record.configured.has_volume else 0.0,
        )

    def _volume_holder(self, record: ModelRecord) -> str:
        volume = self._machine.volumes.find(record.model) if record.configured.has_volume else None
        return "" if volume is None else volume.holder_name

    def _stop_s(self, record: ModelRecord) -> float:
        setting_s = self._machine.configs.of(record.model).stop_timeout
        return WORK_S + stop_timeout_s(setting_s, has_volume=record.configured.has_volume)

    def _wake_s(self, record: ModelRecord, signature: Signature | None) -> float:
        """The sum of the worker's own limits: on the stop of its last process, on finding memory
        and room for its files, and on the start, imports and load of the next on a busy machine."""
        if not record.configured.sleep_after:
            return 0.0
        own_s = 0.0 if signature is None else signature.load_timeout_s
        load_s = self._machine.configs.of(record.model).load_timeout or own_s or LOAD_S
        return self._stop_s(record) + ROOM_S + cache.ROOM_S + STRETCH_MAX * (START_S + LOAD_S + load_s)

    def _links_wake_s(self, model: str, targets: list[str]) -> float:
        reached = reached_from(targets, lambda name: self._machine.configs.of(name).targets)
        return sum(self._target_wake_s(target) for target in reached if target != model)

    def _target_wake_s(self, target: str) -> float:
        if (record := self._machine.registry.find(target)) is None:
            return 0.0
        known = self._versions.get(target, {}).get(record.version)
        return self._wake_s(record, None if known is None else known.signature)

    def _why_nowhere(self, record: ModelRecord) -> str:
        """Why its requests need not wait. They do wait for a volume's holder that restarts, and for
        a secondary that takes over."""
        machine = self._machine
        if record.configured.is_stopped:
            return stopped_reason(record)
        if record.state == "failed":
            return ""
        if why := gpu_room.why_no_replica(machine, record):
            return why
        if record.configured.has_volume and (node := machine.holder_of(record.model)):
            holder = machine.roster.find(node)
            is_stopped = holder is not None and holder.presence == "stopped"
            return "" if is_stopped else self._why_volume_is_away(record.model)
        return fitting.why_none(machine.roster, record)

    def _why_volume_is_away(self, model: str) -> str:
        """With what a restore would bring back, if that is the only way without its holder."""
        machine = self._machine
        why, volume = fitting.why_volume_is_away(machine, model), machine.volumes.find(model)
        if not why or volume is None or volume.secondary is not None:
            return why
        if not (volume.is_missing or machine.is_lost(volume)):
            why += f". If it is lost for good, run `idunno remove {volume.holder_name}` and `idunno volume restore {model}`"
        if volume.source_copy is None:
            return f"{why}. The volume has no copy"
        if model not in self._aging:
            self._aging.add(model)
            self._tasks.begin(self._renew_age(model), "age of a copy")
        return f"{why}. That goes back to {in_words(copy_info(volume.source_copy, round(time.time() * 1000)))}"

    async def _renew_age(self, model: str) -> None:
        await asyncio.sleep(AGE_S)
        self._aging.discard(model)
        self._on_change(model)

    async def _fetch(self, store: FileClient, version: _VersionState) -> None:
        record = version.record

        def stop_waiting() -> None:
            if not version.was_tried:
                version.was_tried = True
                self._on_change(record.model)

        while version.signature is None:
            # The read keeps its place behind thousands of others, but requests do not wait for it.
            late = asyncio.get_running_loop().call_later(READ_S, stop_waiting)
            try:
                async with self._reads, asyncio.timeout(READ_S):
                    found = await StoredSignature(store, record.model, record.version, record.files).read(READ_S)
                version.signature = version.signature or found
            except (IdunnoError, TimeoutError) as error:
                log.debug("signature not read", extra={"model": record.model, "error": str(error)})
            finally:
                late.cancel()
            if version.signature is not None or not version.was_tried:
                version.was_tried = True
                self._on_change(record.model)
            if version.signature is None:
                await asyncio.sleep(READ_AGAIN_S)
