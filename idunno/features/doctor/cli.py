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
from idunno.cli.common.places import full_path, home_directory, named_cluster
from idunno.cli.common.running import result, work

if TYPE_CHECKING:
    from idunno.client.api import Cluster
    from idunno.coordinator.api import Attention
    from idunno.features.doctor.api import Finding

LEVELS: Final = ("ok", "warning", "problem")
"""In the order of printing, so that the worst stays on the screen."""


@command("doctor", section=Section.CLUSTER, brief="check the machines", example="idunno doctor")
def doctor() -> None:
    """Check ports, links, clocks, disks, file limits, versions, certificates, locations, GPUs,
    containers, zones, the sandbox and the tree kernel, and suggest a fix for each problem. Nodes on
    this machine are checked even if they are stopped."""
    from idunno.features.doctor.api import Finding

    directory = _directory()
    decisions: list[Attention] = []
    findings: list[Finding] = []

    async def body(cluster: Cluster) -> None:
        decisions.extend((await cluster.status()).attention)
        findings.extend(await cluster.check())

    cluster_answers = True
    try:
        work(body)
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
    findings.sort(key=lambda one: LEVELS.index(one.level))
    healthy = not decisions and all(one.level != "problem" for one in findings)
    result({"healthy": healthy, "findings": findings, "attention": decisions}, lambda: _show(findings, decisions))


def _directory() -> Path | None:
    """The directory of WHERE, if it has nodes."""
    path = full_path(named_cluster() or home_directory() / "local")
    return path if any(os.path.exists(path / name) for name in ("node.toml", "identity.json", "cluster.json")) else None


def _show(findings: Sequence[Finding], decisions: Sequence[Attention]) -> None:
    for report in filter(None, (finding.report for finding in findings)):
        click.echo("GPUs are experimental. Please send this report to idunno's maintainers, also if all steps pass:")
        click.echo("".join(f"  {render.printable(line)}\n" for line in report))
    for one in findings:
        about = f"{one.check}, {one.node}" if one.node else one.check
        click.echo(f"{one.level:<11} {render.printable(f'{about}: {one.text}')}")
        if one.next:
            click.echo(f"{'':<11} next: {render.printable(one.next)}")
    for line in attention.lines(decisions):
        click.echo(line)


COMMANDS = [doctor]
