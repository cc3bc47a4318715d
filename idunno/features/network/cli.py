"""The commands for grants of ports."""

from __future__ import annotations

from typing import TYPE_CHECKING

import click

from idunno.cli.common import project_options, render
from idunno.cli.common.options import TEXT, Section, group
from idunno.cli.common.running import result, work

if TYPE_CHECKING:
    from idunno.features.network.api import NetworkGrant


@group("network", section=Section.CLUSTER, brief="grant TCP ports", example="idunno network grant ada 5432,443")
def network() -> None:
    """Decide with which ports a user may run `deploy --network`. Admins need no grant."""


@network.command("ls", example="idunno network ls")
def ls() -> None:
    """List the grants. A user sees only their own."""
    grants = work(lambda cluster: cluster.network_grants())
    result(grants, lambda: render.table(["user", "ports"], [(grant.user, _ports(grant)) for grant in grants]))


@network.command("grant", example="idunno network grant ada 5432,443")
@click.argument("user", type=TEXT)
@click.argument("ports", nargs=-1, required=True, callback=project_options.ports)
def grant(user: str, ports: list[int]) -> None:
    """Let USER deploy models that connect to these TCP ports. For admins.

    Such a model reaches its node and every host that the node does, except link-local ones.
    """
    _show(work(lambda cluster: cluster.grant_network(user, ports)))


@network.command("revoke", example="idunno network revoke ada 443")
@click.argument("user", type=TEXT)
@click.argument("ports", nargs=-1, callback=project_options.ports)
def revoke(user: str, ports: list[int]) -> None:
    """Take PORTS from USER, or all. The versions that use one stop. For admins."""
    _show(work(lambda cluster: cluster.revoke_network(user, ports or None)))


def _ports(granted: NetworkGrant) -> str:
    return ",".join(map(str, granted.ports))


def _show(granted: NetworkGrant) -> None:
    what = f"may deploy with --network {_ports(granted)}, which reaches any host" if granted.ports else "has no ports"
    result(granted, render.printable(f"{granted.user} {what}"))


COMMANDS = (network,)
