"""The commands for owners."""

from __future__ import annotations

from typing import TYPE_CHECKING

import click

from idunno.cli.common import render
from idunno.cli.common.options import TEXT, Section, group, together
from idunno.cli.common.running import result, usage, work

if TYPE_CHECKING:
    from idunno.features.owners.api import OwnerChange


@group("owner", section=Section.MODELS, brief="hand over or share", example="idunno owner share churn --with bea")
def owner() -> None:
    """List, hand over and share models, applications, schedules and files."""


_selection = together(
    click.argument("name", type=TEXT, required=False),
    click.option("--schedule", type=TEXT, metavar="NAME", help="This schedule, instead of NAME."),
    click.option("--all-of", type=TEXT, metavar="USER", help="All that this user owns, instead of NAME."),
)


def _selected(options: dict[str, str | None]) -> dict[str, str]:
    given = {option: value for option, value in options.items() if value}
    if len(given) != 1:
        raise usage("give exactly one of NAME, --schedule and --all-of")
    return given


@owner.command("ls", example="idunno owner ls ada")
@click.argument("user", type=TEXT, required=False)
def ls(user: str | None) -> None:
    """List owners and co-owners. With USER, only what that user owns or co-owns."""
    owners = work(lambda cluster: cluster.owners(user or ""))
    rows = [
        (*(("all", "*") if row.kind == "user" else (row.kind, row.name)), row.owner, row.co_owners or None)
        for row in owners
    ]
    result(owners, lambda: render.table(["kind", "name", "owner", "co-owners"], rows))


@owner.command("transfer", example="idunno owner transfer --all-of ada --to bea")
@_selection
@click.option("--to", type=TEXT, required=True, metavar="USER", help="The new owner.")
def transfer(to: str, **options: str | None) -> None:
    """Hand the model or application NAME over to another user. Its owner and admins may.

    Its settings move, and schedules go on running. An admin's transfer also moves the secrets and
    ports of its versions, and its public addresses. --all-of also moves files and finished jobs,
    and works for a revoked user.
    """
    selected = _selected(options)
    _say(f"transferred to {to}", work(lambda cluster: cluster.transfer(to=to, **selected)))


@owner.command("share", example="idunno owner share churn --with bea")
@_selection
@click.option("--with", "user", type=TEXT, required=True, metavar="USER", help="The co-owner.")
def share(user: str, **options: str | None) -> None:
    """Let another user see and change the model, application or file NAME as its owner does.

    A NAME that ends in a slash covers your files in that folder of the store, also later ones.
    --all-of also covers files, jobs, and later objects. Sharing grants no locations or servers.
    """
    selected = _selected(options)
    _say(f"shared with {user}", work(lambda cluster: cluster.share(user=user, **selected)), options["all_of"])


@owner.command("unshare", example="idunno owner unshare churn --with bea")
@_selection
@click.option("--with", "user", type=TEXT, required=True, metavar="USER", help="The co-owner.")
def unshare(user: str, **options: str | None) -> None:
    """Undo an `owner share` with the same arguments."""
    selected = _selected(options)
    _say(f"not shared with {user}", work(lambda cluster: cluster.unshare(user=user, **selected)), options["all_of"])


def _say(done: str, change: OwnerChange, all_of: str | None = None) -> None:
    from idunno.client.admin.operations import owned_in_words
    from idunno.coordinator.api import Owned

    owned = Owned(change.models, change.applications, change.files, change.jobs, change.schedules)
    what = f"all that {all_of} owns" if all_of else ", ".join(change.prefixes) or owned_in_words(owned)
    result(change, render.printable(f"{done}: {what}"))


COMMANDS = (owner,)
