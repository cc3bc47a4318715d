"""Serves the RPCs for notifications."""

from __future__ import annotations

import asyncio

from idunno.base.errors import InvalidArgument, NotFound
from idunno.coordinator.state_machine.schema.secret_commands import SetTarget
from idunno.coordinator.state_machine.state.secrets import CLUSTER, SecretRecord
from idunno.features.notify import api
from idunno.features.notify.core.messages import is_http, label_of
from idunno.features.notify.core.outbox import TEST, outbox_of
from idunno.features.notify.service import process
from idunno.features.notify.service.delivery import HEARTBEAT, Delivery
from idunno.features.secrets.core.sealing import seal
from idunno.features.secrets.service.key_ring import KeyRing
from idunno.node.system.context import NodeContext
from idunno.wire.calls import Call, Empty, left_s


class TargetService:
    """The admins' operations on targets. No response or error has a URL."""

    def __init__(self, node: NodeContext, keys: KeyRing, delivery: Delivery) -> None:
        self._node, self._keys, self._delivery = node, keys, delivery
        node.server.register(api.ADD, self._add)
        node.server.register(api.LIST, self._list)
        node.server.register(api.REMOVE, self._remove)
        node.server.register(api.TEST, self._test)

    async def _add(self, call: Call[api.NewTarget]) -> api.TargetName:
        url = call.request.url.strip()
        label = label_of(url)
        if call.request.heartbeat and not is_http(url):
            raise InvalidArgument("a heartbeat needs an http or https URL")
        if not is_http(url) and (error := await process.deliver(url, None)):
            raise InvalidArgument(error)
        sealed = seal(await self._keys.durable_key(left_s(call)), CLUSTER, "url", {"url": url})
        name = f"{HEARTBEAT if call.request.heartbeat else ''}{label}-{sealed[-4:].hex()}"
        await self._node.cluster.propose(SetTarget(name, sealed), actor=call.actor, timeout_s=left_s(call))
        return api.TargetName(name)

    async def _list(self, call: Call[Empty]) -> api.Targets:
        targets = (await self._node.cluster.read(left_s(call))).secrets.targets()
        outboxes = {name: outbox_of(target) for name, target in targets.items()}
        return api.Targets([api.NotificationTarget(name, one.delivered, one.error) for name, one in outboxes.items()])

    async def _remove(self, call: Call[api.TargetName]) -> Empty:
        if call.request.name not in (await self._node.cluster.read(left_s(call))).secrets.targets():
            raise NotFound("no target has this name: see `idunno notify ls`")
        await self._node.cluster.propose(SetTarget(call.request.name, b""), actor=call.actor, timeout_s=left_s(call))
        return Empty()

    async def _test(self, call: Call[Empty]) -> api.Targets:
        async def test(target: SecretRecord) -> api.NotificationTarget:
            outbox = outbox_of(target).after_attempt(await self._delivery.send(target, TEST), self._delivery.now())
            await self._delivery.store(target, outbox)
            return api.NotificationTarget(target.name, outbox.delivered, outbox.error)

        targets = (await self._node.cluster.read(left_s(call))).secrets.targets()
        return api.Targets(await asyncio.gather(*map(test, targets.values())))
