"""The command for the audit log."""

from __future__ import annotations

import sys
from typing import Final

import click

from idunno.cli.common import render
from idunno.cli.common.options import TEXT, Count, Moment, Section, command, settings
from idunno.cli.common.running import note, result, work

SHOWN: Final = 50
"""On a terminal, unless --limit says otherwise."""


@command("audit", section=Section.TOOLS, brief="who changed what", example="idunno audit --object churn --since 7d")
@click.option("--user", type=TEXT, metavar="NAME", help="Only what this user has done, or `automatic`.")
@click.option("--object", type=TEXT, metavar="NAME", help="Only this model, file, job or key. * matches anything.")
@click.option("--action", type=TEXT, metavar="ACTION", help="Only this action: model.deploy, deploy or model.")
@click.option(
    "--since", "since_ms", type=Moment(), metavar="T", help="Only since T: ISO time (UTC), or how long ago (7d)."
)
@click.option("--until", "until_ms", type=Moment(past=False), metavar="T", help="Only until T, written as for --since.")
@click.option(
    "--limit", type=Count(min=1), metavar="N", help=f"The newest N. [default: {SHOWN} on a terminal, else all]"
)
def audit(
    user: str | None,
    object: str | None,
    action: str | None,
    since_ms: int | None,
    until_ms: int | None,
    limit: int | None,
) -> None:
    """List the changes to the cluster, the oldest first.

    Admins see all of them. Users see their own actions, and what was done to their objects.
    """
    from idunno.features.audit.api import AuditQuery
    from idunno.features.audit.client import read_entries

    query = AuditQuery(user=user or "", object=object or "", action=action or "", since_ms=since_ms, until_ms=until_ms)
    is_cut = limit is None and sys.stdout.isatty() and not settings().json
    entries = work(lambda cluster: read_entries(cluster, query, SHOWN if is_cut else limit))
    columns = ["time", "actor", "key", "action", "object", "detail"]
    rows = [
        (f"{row.time[:19]}Z", row.actor, row.key or None, row.action, row.object or None, row.detail) for row in entries
    ]
    spare = ("detail", "key") if any(row.key for row in entries) else ("key", "detail")
    result(entries, lambda: render.table(columns, rows, ids=("object",), spare=spare))
    if not entries and query != AuditQuery():
        note("no entry that you may read matches: check the filters against `idunno audit`")
    if is_cut and len(entries) == SHOWN:
        note(f"these are the newest {SHOWN} entries; --limit shows more")


COMMANDS = (audit,)
