"""Offers to run the `--container` command that a deploy has suggested. Scripts are never asked."""

from __future__ import annotations

from collections.abc import Callable, Collection
from functools import wraps
from typing import TYPE_CHECKING, Any

import click

from idunno.base.errors import InvalidArgument, ModelFailed
from idunno.cli.common.running import can_ask, report_failure

if TYPE_CHECKING:
    from idunno.client.deploy.container_hint import ContainerHint
    from idunno.models.runs.options import ProjectOptions


def offering_container(command: Callable[..., None]) -> Callable[..., None]:
    """Decorates a command that takes a path and the options of a project."""

    @wraps(command)
    def run(**arguments: Any) -> None:
        from idunno.client.deploy.container_hint import HINTS

        hints: list[ContainerHint] = []
        token, status = HINTS.set(hints), 0
        try:
            command(**arguments)
        except (InvalidArgument, ModelFailed) as error:
            if _offered(hints, arguments) is None:
                raise
            status = report_failure(error, [], "")
        finally:
            HINTS.reset(token)
        if (options := _offered(hints, arguments)) is not None and _agrees():
            command(**arguments | _arguments_of(options))
        elif status:
            raise click.exceptions.Exit(status)

    return run


def late_hint(refusals: Collection[str]) -> str:
    """The hint for what the sandbox has refused after the deploy, if it has given none."""
    from idunno.client.deploy.container_hint import HINTS

    if not (refusals and (hints := HINTS.get())):
        return ""
    hints[-1].messages.extend(refusals)
    return hints[-1].text()


def _offered(hints: list[ContainerHint], arguments: dict[str, Any]) -> ProjectOptions | None:
    choices = hints[-1].choices if hints else ()
    return choices[0] if len(choices) == 1 and can_ask() and not arguments.get("yes") else None


def _agrees() -> bool:
    try:
        return click.confirm("Run the command with --container now?", err=True)
    except click.Abort:  # the deploy is over, so its status stands
        return False


def _arguments_of(options: ProjectOptions) -> dict[str, Any]:
    """Those in which a suggestion may differ from the user's command."""
    names = ("path", "container", "web", "relax", "requirements", "groups", "extras", "env_file")
    return {name: getattr(options, name) for name in names}
