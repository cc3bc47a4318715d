# The node's side of online serving: its gateway, the sockets on which that listens, and the relay
# between nodes.
from __future__ import annotations

import asyncio
import socket
from collections.abc import Collection
from contextlib import ExitStack
from ipaddress import ip_address
from typing import TYPE_CHECKING

from idunno.base.errors import InvalidArgument, LoadFailed
from idunno.base.ids import NodeId
from idunno.base.installing.python import extra_command
from idunno.base.os_errors import reason
from idunno.coordinator.api import Attention
from idunno.coordinator.state_machine.schema.effects import (
    ApplicationChanged,
    DomainChanged,
    ModelChanged,
    RosterChanged,
)
from idunno.features.secrets.service.key_ring import KeyRing
from idunno.gateway.control.messages import Address, Listen, Readiness
from idunno.gateway.http.cors import parse_origins
from idunno.gateway.http.tls import http_context
from idunno.node.directory.config import NodeConfig, http_addresses, parse_address
from idunno.node.directory.keyless import keyless_problem
from idunno.node.domain.listeners import DomainListeners
from idunno.node.gateway.addresses import Addresses, HttpAddresses
from idunno.node.gateway.app_addresses import AppAddresses
from idunno.node.gateway.applications import AllStats
from idunno.node.gateway.certificate import HOSTS_MAX, HttpCertificate
from idunno.node.gateway.invitations import GatewayInvitations
from idunno.node.gateway.predictions import RpcPredictions
from idunno.node.gateway.probes import why_silent
from idunno.node.gateway.readiness import readiness_of
from idunno.node.gateway.relay import Relay
from idunno.node.gateway.route_updates import RouteUpdates
from idunno.node.gateway.routes import SEE_WHY
from idunno.node.gateway.sockets import addresses, is_open, listen, loopback_warnings
from idunno.node.gateway.supervisor import GatewaySupervisor
from idunno.node.gateway.user_calls import UserCalls
from idunno.node.gateway.wakes import Wakes
from idunno.node.system.context import NodeContext
from idunno.plugins.protocols.registry import GRPC, WEB_APP, has_grpc
from idunno.sdfs.client.file_client import FileClient
from idunno.worker.agent import Agent

if TYPE_CHECKING:
    from idunno.node.platform import Platform


class Serving:
    """The node's side of online serving. The platform must be able to start a gateway."""

    def __init__(
        self,
        node: NodeContext,
        config: NodeConfig,
        platform: Platform,
        agent: Agent,
        certificate: HttpCertificate,
        ring: KeyRing,
    ) -> None:
        assert platform.spawn_gateway is not None
        self._node, self._config, self._certificate, self._key = node, config, certificate, platform.key_path
        self._addresses: list[str] = []
        self._names = [name.strip() for name in config.http_names.split(",") if name.strip()]
        self._on_loopback: list[str] = []
        self._claims = ExitStack()  # they must outlast the gateway's sockets
        self._urls: dict[str, list[str]] = {}
        self._readiness = Readiness()
        self.origins: list[str] = []
        """Where browsers reach this node, as http://HOST:PORT or https://HOST:PORT."""
        self._bound: dict[str, tuple[str, int, Address]] = {}  # by HOST:PORT
        self._apps: AppAddresses | None = None  # once it listens
        self.http = HttpAddresses(node, lambda: Addresses(self._addresses, self._urls))
        self.gateway = GatewaySupervisor(
            config.name,
            node.machine,
            node.channels,
            platform.spawn_gateway,
            relay=lambda batch, data: self._relay.submit(batch, data),
            user_calls=UserCalls(node.id, node.cluster, node.server.serve_socket),
            get_invitation=lambda other: self.invitations.fetch(other),
            on_demand=agent.report_demand,
            store=FileClient(lambda: node.peers.to(node.id), offload=node.offload, rng=node.rng),
            pair=platform.packet_pair,
            wait_for_idle=platform.wait_for_idle,
        )
        self.stats = self.gateway.stats
        self.domain = DomainListeners(node, config, self.gateway, ring, self._certify)
        self.shares_port = platform.passes_sockets and not config.gateway_port
        self.invitations = GatewayInvitations(node, self.gateway, shares_port=self.shares_port)

        async def wake(model: str, version: int, timeout_s: float) -> None:
            """Its error goes to all who wait for the model."""
            try:
                await agent.wake(model, version, timeout_s)
            except LoadFailed as error:
                if node.machine.roster.has_non_admins():
                    raise LoadFailed(SEE_WHY) from error
                raise

        self._relay = Relay(node, self.gateway, wake=wake)
        self._wakes = Wakes(node, self.gateway, wake)
        self.gateway.on_wake = self._wakes.submit
        RpcPredictions(node, self.gateway, self.gateway.rpcs)
        self.take_pairs = AllStats(node, self.gateway.rpcs).take_pairs
        RouteUpdates(node, self.gateway.sync)
        node.applier.subscribe(self.gateway.follow, ModelChanged, ApplicationChanged, RosterChanged, DomainChanged)

    async def start(self, node_host: str) -> None:
        """`node_host`: where the node's own port is bound. Raises Conflict if a port is taken, and
        InvalidArgument for a bad certificate."""
        config = self._config
        protocols = [one.protocol for one in http_addresses(config.http)]
        if GRPC in protocols and not has_grpc():
            raise InvalidArgument(f"an address for {GRPC} needs an extra: run `{extra_command('grpc')}`")
        sockets = listen(config.http, None if config.http_require_keys else self._claims)
        self._on_loopback = loopback_warnings(config.name, config.http, sockets)
        own = [one for name, one in zip(protocols, sockets, strict=True) if not name]
        self._addresses = addresses(own, parse_address(config.address)[0])
        page_origins = tuple(parse_origins(config.http_origins))
        configs = [
            Address(
                entry.protocol,
                is_open(one) and not entry.is_plain,
                page_origins,
                bool(config.http_require_keys),
                entry.public,
                config.http_trusted_proxies,
            )
            for entry, one in zip(http_addresses(config.http), sockets, strict=True)
        ]
        for shown, one, address_config in zip(addresses(sockets), sockets, configs, strict=True):
            host, port = one.getsockname()[:2]
            self._bound[shown] = host, port, address_config
        for reached, served in zip(addresses(sockets, parse_address(config.address)[0]), configs, strict=True):
            if not served.protocol or served.protocol.startswith(WEB_APP):
                url = f"{'https' if served.is_open else 'http'}://{reached}"
                self._urls.setdefault(served.protocol.removeprefix(WEB_APP), []).append(url)
        self.origins = self._urls.get("", [])
        self.http.is_bound = True
        names, certificate, key = self._names, config.http_certificate, config.http_key
        if any(one.is_open for one in configs):
            if not certificate:
                certificate, key = await self._certificate.start([*names, *self._hosts()]), self._key
            _check_certificate(certificate, key)
        peer_address = node_host, config.gateway_port
        own_names = sorted({name.lower().rstrip(".") for name in [*names, *self._hosts()]})
        served_at = dict(zip(addresses(sockets), configs, strict=True))
        self._apps = AppAddresses(config.name, self._node.machine, self.gateway.route, own_names, served_at)
        self.gateway.start(sockets, Listen(config.name, names, configs, certificate, key, peer_address, own_names))

    async def _certify(self, more_names: list[str]) -> tuple[str, str]:
        path = await self._certificate.start([*more_names, *self._hosts(), *self._names][:HOSTS_MAX])
        await self._certificate.wait_for_voter()
        return path, self._key

    def _hosts(self) -> list[str]:
        """The hosts at which this node is known to be reached."""
        config, bound = self._config, [host for host, _, address in self._bound.values() if address.is_open]
        hosts = [parse_address(config.address)[0], *(one.host for one in http_addresses(config.http)), *bound]
        if any(ip_address(host).is_unspecified for host in bound):
            hosts += [parse_address(config.listen)[0], socket.gethostname(), "localhost", "127.0.0.1", "::1"]
        return hosts

    def judge_readiness(self, reachable: Collection[NodeId], *, is_quarantined: bool) -> None:
        """Call it when one of these, or the roster, has changed."""
        if not self._readiness.is_stopping:
            self._readiness = readiness_of(self._node.machine, reachable, is_quarantined=is_quarantined)
            self.gateway.set_readiness(self._readiness)

    async def probe(self) -> dict[str, str]:
        """For each address, why it gives no response; "" if it gives one."""
        reasons = await asyncio.gather(*(why_silent(*bound) for bound in self._bound.values()))
        return dict(zip(self._bound, reasons, strict=True))

    def warnings(self) -> list[str]:
        """On the addresses that do not serve their callers, who are not told why."""
        return [] if self._apps is None else [*self._on_loopback, *self._apps.warnings()]

    def problems(self) -> list[Attention]:
        """Those of web apps' public addresses and host names, of proxies and of the domain."""
        found = list(self._apps.problems()) if self._apps is not None and self.gateway.is_caught_up else []
        if self.gateway.has_served_keyless and self._config.http_require_keys is None:
            found.append(keyless_problem(self._config.name))
        return [*found, *self.domain.problems()]

    async def turn_unready(self) -> None:
        """Report that the node stops, and go on serving until load balancers have noticed."""
        self._readiness = Readiness(is_stopping=True)
        self.gateway.set_readiness(self._readiness)
        if self._bound:
            await asyncio.sleep(self._config.unready_s)

    async def drain(self) -> None:
        """Finish the requests in flight, and accept no more."""
        await self.domain.stop()
        await self.gateway.drain(self._config.drain_s, self._config.app_drain_s)

    async def stop(self) -> None:
        await self.domain.stop()
        await self._certificate.stop()
        await self._relay.stop()
        await self._wakes.stop()
        await self.gateway.stop()
        self._claims.close()


def _check_certificate(certificate: str, key: str) -> None:
    """Raises InvalidArgument. A gateway that cannot read the files would restart forever."""
    try:
        http_context(certificate, key)
    except OSError as error:
        raise InvalidArgument(f"{certificate} with the key {key} cannot serve HTTP: {reason(error)}") from error
