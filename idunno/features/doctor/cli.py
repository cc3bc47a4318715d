# `idunno doctor`.
#
# Rule: a failed request is a finding, not an error, and the rest is still checked.
from __future__ import annotations

import os
from collections.abc import Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Final

import click

from idunno.base.errors import IdunnoError, Incompatible, PermissionDenied
from idunno.cli.common import attention, render
from idunno.cli.common.options import Section, command
from idunno.cli.common.places import full_path, home_directory, lost_own_address, named_cluster
from idunno.cli.common.running import result, work

if TYPE_CHECKING:
    from idunno.client.api import Cluster
    from idunno.coordinator.api import Attention
    from idunno.features.doctor.api import Finding

LEVELS: Final = ("ok", "warning", "problem")
"""In the order of printing, so that the worst stays on the screen."""


@command("doctor", section=Section.CLUSTER, brief="check the machines", example="idunno doctor")
def doctor() -> None:
    """Check addresses, ports, links with their MTU and round trip, clocks, disks, file limits,
    versions, certificates, locations, GPUs, containers, zones, the sandbox, FUSE and the tree
    kernel, and suggest a fix for each problem. Nodes on this machine are checked even if they are
    stopped."""
    from idunno.features.doctor.api import Finding
    from idunno.features.doctor.client import check_own_link
    from idunno.features.doctor.core.packets import transfers_hang

    if lost := lost_own_address():  # other checks would blame firewalls and the healthy nodes
        _report([Finding("address", "problem", lost.text, lost.next, lost.node)], [])
        return
    directory = _directory()
    decisions: list[Attention] = []
    findings: list[Finding] = []

    async def body(cluster: Cluster) -> None:
        decisions.extend((await cluster.status()).attention)
        findings.extend(await check_own_link(cluster.session.endpoint))  # first, because it needs no admin
        checked = await cluster.check()
        if transfers_hang(checked):  # then the fault may be that node's, and not this machine's
            findings.clear()
        findings.extend(checked)

    cluster_answers = True
    try:
        work(body, opener=_connect_narrow)
    except PermissionDenied:
        findings.append(Finding("nodes", "warning", "the machines were not checked", "ask an admin to run this"))
    except Incompatible as error:
        findings.append(Finding("versions", "warning", str(error), "install one release on all machines"))
    except IdunnoError as error:
        cluster_answers = False
        step = (
            "see the other findings" if directory else "run `idunno doctor --cluster DIR` on a machine of the cluster"
        )
        findings.append(Finding("cluster", "problem", str(error), step))
    if directory is not None:
        from idunno.node.admin.stopped_nodes import check_directory

        here = check_directory(directory, cluster_answers=cluster_answers)
        covered = {(one.check, one.node) for one in here}  # its directory knows better why a node is silent
        faulty = {one.check for one in here if one.level != "ok"}
        findings = [
            *(
                one
                for one in findings
                if (one.check, one.node) not in covered and (one.level != "ok" or one.check not in faulty)
            ),
            *here,
        ]
    if lost := lost_own_address(lambda node: _is_unreached(node, findings)):
        findings.insert(0, Finding("address", "problem", lost.text, lost.next, lost.node))
    _report(findings, decisions)


def _is_unreached(node: str, findings: Sequence[Finding]) -> bool:
    """Whether others cannot reach that node, or none of them has responded to try it."""
    problems = [one for one in findings if one.level == "problem"]
    if any(one.check in ("links", "packets") for one in findings):
        return any(one.check == "links" and one.node == node for one in problems)
    return any(one.check == "nodes" and one.node != node for one in problems)


async def _connect_narrow(where: str | None, timeout_s: float | None) -> Cluster:
    """With small packets, because the link to the node may be the one that loses large ones."""
    from idunno.client.api import open_cluster
    from idunno.client.connection.dial import dialer
    from idunno.client.connection.locate import locate

    place = locate(where, os.environ)
    return await open_cluster(place, dialer(place, narrow=True), timeout_s=timeout_s)


def _report(findings: list[Finding], decisions: list[Attention]) -> None:
    findings.sort(key=lambda one: LEVELS.index(one.level))
    healthy = not decisions and all(one.level != "problem" for one in findings)
    result({"healthy": healthy, "findings": findings, "attention": decisions}, lambda: _show(findings, decisions))


def _directory() -> Path | None:
    """The directory of WHERE, if it has nodes."""
    path = full_path(named_cluster() or home_directory() / "local")
    return path if any(os.path.exists(path / name) for name in ("node.toml", "identity.json", "cluster.json")) else None


def _show(findings: Sequence[Finding], decisions: Sequence[Attention]) -> None:
    from idunno.features.doctor.core.packets import transfers_hang

    for report in filter(None, (finding.report for finding in findings)):
        click.echo("GPUs are experimental. Please send this report to idunno's maintainers, also if all steps pass:")
        click.echo("".join(f"  {render.printable(line)}\n" for line in report))
    for one in findings:
        about = f"{one.check}, {one.node}" if one.node else one.check
        click.echo(f"{one.level:<11} {render.printable(f'{about}: {one.text}')}")
        if one.next:
            click.echo(f"{'':<11} next: {render.printable(one.next)}")
    # That entry only says to run this command.
    is_explained = transfers_hang(findings)
    for line in attention.lines([one for one in decisions if not (is_explained and one.kind == "node-link")]):
        click.echo(line)


COMMANDS = [doctor]
