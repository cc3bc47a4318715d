"""Serves the RPCs that show and change the domain. No response has a private key."""

from __future__ import annotations

import ssl
from typing import Final

from idunno.base.errors import Conflict, InvalidArgument
from idunno.coordinator.state_machine.schema.domains import (
    GIVEN,
    KEY_FIELD,
    KEY_HOLDER,
    CertificateRecord,
    SetDomain,
    TryDomain,
)
from idunno.features.domain import api
from idunno.features.domain.core import settings
from idunno.features.domain.service.hosts import DomainHosts
from idunno.features.domain.service.listeners import ListenerSurvey
from idunno.features.secrets.core.sealing import seal
from idunno.features.secrets.service.key_ring import KeyRing
from idunno.gateway.http.tls import memory_context
from idunno.models.hosted.domain import Domain
from idunno.node.directory.config import parse_address
from idunno.node.system.bind_host import is_loopback
from idunno.node.system.context import NodeContext
from idunno.scheduler.api.calls import ByModel
from idunno.wire.calls import Call, Empty, left_s

ONLY_LOOPBACK: Final = (
    "all nodes have loopback addresses, as `idunno up` gives them, so no CA or user on another machine reaches the "
    "domain: create the cluster with `idunno init`, as in `idunno docs production`"
)


class DomainService:
    """The handlers of `idunno domain`, and of the links that other commands print."""

    def __init__(self, node: NodeContext, keys: KeyRing, hosts: DomainHosts, listeners: ListenerSurvey) -> None:
        self._node, self._keys, self._hosts, self._listeners = node, keys, hosts, listeners
        node.server.register(api.HOSTS, self._hosts_of)
        node.server.register(api.SHOW, self._show)
        node.server.register(api.TRY, self._try)
        node.server.register(api.SHOW_TRIAL, self._show_trial)
        node.server.register(api.SET, self._set)

    async def _hosts_of(self, call: Call[ByModel]) -> api.Hosts:
        if (domain := (await self._node.cluster.read(left_s(call))).domain.active) is None:
            return api.Hosts()
        hosts = self._hosts.of_models(call.request.model)
        error = api.why_unserved(await self._listeners.of_all(domain))
        return api.Hosts(domain.name, domain.url_of(domain.name), hosts, error)

    async def _show(self, call: Call[Empty]) -> api.DomainInfo:
        domain = (await self._node.cluster.read(left_s(call))).domain.active
        return api.DomainInfo() if domain is None else await self._info(domain)

    async def _show_trial(self, call: Call[api.Trial]) -> api.DomainInfo:
        if (await self._node.cluster.read(left_s(call))).domain.record.trial != call.request.domain:
            raise Conflict("another `idunno domain` command has run meanwhile: see `idunno domain show`")
        return await self._info(call.request.domain)

    async def _info(self, domain: Domain) -> api.DomainInfo:
        hosts = [self._hosts.info(domain, *item) for item in self._hosts.models(domain).items()]
        return api.DomainInfo(
            name=domain.name,
            url=domain.url_of(domain.name),
            source=domain.source,
            https_port=domain.https_port,
            http_port=domain.http_port,
            email=domain.email,
            acme_directory=domain.acme_directory,
            acme_ca=domain.acme_ca,
            proxies=list(domain.proxies),
            hosts=hosts,
            nodes=await self._listeners.of_all(domain),
        )

    async def _try(self, call: Call[api.Trial]) -> api.TrialBegun:
        await self._node.cluster.read(left_s(call))
        settings.check(call.request.domain)
        command = TryDomain(call.request.domain, call.request.end)
        await self._node.cluster.propose(command, actor=call.actor, timeout_s=left_s(call))
        machine, name = self._node.machine, call.request.domain.name
        warnings = list(settings.reuse_warnings(name, machine.domain.active, machine.configs.former_hosts))
        if all(is_loopback(parse_address(node.address)[0]) for node in machine.roster.nodes()):
            warnings.append(ONLY_LOOPBACK)
        return api.TrialBegun(warnings)

    async def _set(self, call: Call[api.Activation]) -> api.Activated:
        await self._node.cluster.read(left_s(call))
        table, request = self._node.machine.domain, call.request
        before = table.active, table.certificates.get(GIVEN)
        command = await self._with_certificate(request, left_s(call)) if request.chain else SetDomain(request.domain)
        await self._node.cluster.propose(command, actor=call.actor, request=request.request, timeout_s=left_s(call))
        if (old := before[0]) is not None:
            await self._listeners.of_all(old)  # when the command ends, no node serves it any more
        return api.Activated(changed=before != (command.domain, command.certificate))

    async def _with_certificate(self, request: api.Activation, timeout_s: float) -> SetDomain:
        """Raises InvalidArgument."""
        from idunno.features.domain.core.certificates import check_renewal  # a node starts without x509

        certificate, key = await self._node.offload(lambda: _loadable(request.chain, request.key))
        if serving := self._node.machine.domain.certificates.get(GIVEN):
            check_renewal(serving.chain, certificate.chain)
        old = self._node.machine.secrets.find(KEY_HOLDER, GIVEN)
        ring_key = await self._keys.durable_key(timeout_s, like=old.sealed if old else b"")
        return SetDomain(request.domain, certificate, seal(ring_key, KEY_HOLDER, GIVEN, {KEY_FIELD: key}))


def _loadable(chain: str, key: str) -> tuple[CertificateRecord, str]:
    """The certificate and its key, if gateways can load them. Raises InvalidArgument."""
    from idunno.features.domain.core.certificates import normal_key, record_of  # a node starts without x509

    certificate, key = record_of(chain, key), normal_key(key)
    try:
        memory_context(certificate.chain + key)
    except ssl.SSLError as error:
        raise InvalidArgument(f"OpenSSL refuses the certificate ({error.reason}): request a new one") from None
    return certificate, key
