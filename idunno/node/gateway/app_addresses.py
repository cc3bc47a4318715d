"""The host names and public addresses of web apps at this node, and their problems.

Callers at a public address are not told why it refuses them, so the operator must be.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterator, Mapping

from idunno.coordinator.api import Attention
from idunno.coordinator.state_machine.machine import ClusterStateMachine
from idunno.gateway.control.messages import Address, AppHost, DomainNames
from idunno.gateway.inference.core.request import ModelRoute
from idunno.gateway.protocols.web.core.public import why_no_app, why_not_public
from idunno.models.hosted.config import normal_host
from idunno.plugins.protocols.registry import WEB_APP


def assigned_hosts(machine: ClusterStateMachine) -> dict[str, AppHost]:
    """The host names in the settings of all models."""
    return {
        name: AppHost(record.model, record.config.public)
        for record in machine.configs.records()
        for name in record.config.hosts
    }


def domain_names(machine: ClusterStateMachine) -> DomainNames:
    if machine.domain.active is None:
        return DomainNames()
    public = frozenset(record.model for record in machine.configs.records() if record.config.public)
    return DomainNames(machine.domain.active, public, node_hosts(machine))


def node_hosts(machine: ClusterStateMachine) -> frozenset[str]:
    nodes = machine.roster.nodes()
    return frozenset(normal_host(name) for node in nodes for name in (node.name, node.address.rpartition(":")[0]))


class AppAddresses:
    """Finds the addresses at which this node does not serve the app that they are for.

    `own_names` are the node's host names, and `addresses` its HTTP addresses by HOST:PORT.
    """

    def __init__(
        self,
        node: str,
        machine: ClusterStateMachine,
        route_of: Callable[[str], ModelRoute | None],
        own_names: Collection[str],
        addresses: Mapping[str, Address],
    ) -> None:
        self._node, self._machine, self._route_of = node, machine, route_of
        self._own_names, self._addresses = own_names, addresses

    def warnings(self) -> list[str]:
        """A line for each public address in node.toml that refuses all requests."""
        return [text for _, text in self._dead_public_addresses()]

    def problems(self) -> Iterator[Attention]:
        """An address that only awaits the first deploy of its app has none."""
        for model, text in self._dead_public_addresses():
            if model in self._machine.registry:  # it also has undeployed models
                yield _dead_address(model, f"{text}.")
        for name, host in assigned_hosts(self._machine).items():
            route = self._route_of(host.model)
            if name in self._own_names:
                yield _name_of_node(name, host.model, self._node, is_deployed=route is not None)
            elif route is not None and (why := why_no_app(route)):
                text = f"{name} refuses all requests, because {why}. Deploy a web app, or remove the host name."
                yield _dead_address(host.model, text) if host.is_public else _unused_host(host.model, text)

    def _dead_public_addresses(self) -> Iterator[tuple[str, str]]:
        """The model of each, and what is wrong."""
        for shown, address in self._addresses.items():
            model = address.protocol.removeprefix(WEB_APP)
            if address.public and (why := why_not_public(self._route_of(model), address.public)):
                what = f"{address.protocol}@{shown} of {self._node} is public for an app of {address.public}"
                yield model, f"{what}, but {why}: deploy it as {address.public}, or change `http` in node.toml"


def _dead_address(model: str, why: str) -> Attention:
    """It names no node, so that the reports of all nodes are one problem."""
    title = f"A public address of {model} refuses all requests"
    return Attention("now", title, why, "idunno models", model=model, kind="public-address")


def _unused_host(model: str, why: str) -> Attention:
    title = f"A host name of {model} leads to no web app"
    return Attention("soon", title, why, f"idunno config {model}", model=model, kind="host-name")


def _name_of_node(name: str, model: str, node: str, *, is_deployed: bool) -> Attention:
    title = f"A host name of {model} is a name of {node}"
    why = (
        f"At {name}, that node serves idunno's own routes instead of the app. Give the app another host name, or "
        "remove this one from the node's node.toml and restart it."
    )
    level = "now" if is_deployed else "soon"
    return Attention(level, title, why, f"idunno config {model}", node, model, kind="host-name")
