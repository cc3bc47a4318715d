"""Offers to run the command that a deploy has suggested. Scripts are never asked."""

from __future__ import annotations

from collections.abc import Callable, Collection
from functools import wraps
from typing import TYPE_CHECKING, Any

import click
from click.core import ParameterSource

from idunno.base.errors import InvalidArgument, ModelFailed
from idunno.cli.common.running import can_ask, note, report_failure, work

if TYPE_CHECKING:
    from idunno.client.deploy.hint import Hint
    from idunno.models.findings import Finding
    from idunno.planner.advice.whole_command import WholeCommand
    from idunno.planner.runs.options import ProjectOptions


def offering_command(command: Callable[..., None]) -> Callable[..., None]:
    """Decorates a command that takes a path and the options of a project."""

    @wraps(command)
    def run(**arguments: Any) -> None:
        from idunno.client.deploy.hint import HINTS, IS_TRIAL

        IS_TRIAL.set("name" not in arguments)
        click.get_current_context().call_on_close(lambda: IS_TRIAL.set(False))
        hints: list[Hint] = []
        token, status = HINTS.set(hints), 0
        try:
            command(**arguments)
        except (InvalidArgument, ModelFailed) as error:
            if _offered(hints, arguments) is None:
                raise
            status = report_failure(error, [], "")
        finally:
            HINTS.reset(token)
        if (whole := _offered(hints, arguments)) is not None and _agrees():
            if (whole.volumes or whole.links) and not arguments["dry_run"]:
                model = whole.options.model
                work(lambda cluster: cluster.set_config(model, volumes=whole.volumes, links=whole.links, told=note))
            command(**arguments | _arguments_of(whole.options.with_serving_flags()))
        elif status:
            raise click.exceptions.Exit(status)

    return run


def late_hint(refusals: Collection[Finding]) -> str:
    """The hint for what the sandbox has refused after the deploy, if it has given none."""
    from idunno.client.deploy.hint import HINTS

    if not (refusals and (hints := HINTS.get())):
        return ""
    hints[-1].observed.extend(refusals)
    return hints[-1].text()


def _offered(hints: list[Hint], arguments: dict[str, Any]) -> WholeCommand | None:
    choices = hints[-1].choices if hints else ()
    return choices[0] if len(choices) == 1 and can_ask() and not arguments.get("yes") else None


def _agrees() -> bool:
    try:
        return click.confirm("Run that now?", err=True)
    except click.Abort:  # the deploy is over, so its status stands
        return False


def _arguments_of(options: ProjectOptions) -> dict[str, Any]:
    """Those in which a suggestion may differ from the user's command."""
    names = (
        "path",
        "container",
        "web",
        "relax",
        "requirements",
        "groups",
        "extras",
        "env_file",
        "env",
        "command",
        "port",
        "target",
        "build_args",
        "arguments",
        "fetch",
    )
    context, numbers = click.get_current_context(), options.serving.numbers
    repeated = {
        one.name: numbers[one.opts[0]]
        for one in context.command.params
        if one.name and one.opts[0] in numbers and context.get_parameter_source(one.name) is ParameterSource.DEFAULT
    }
    return (
        {name: getattr(options, name) for name in names}
        | repeated
        | ({"device": options.needs.device, "gpus": options.needs.gpus} if options.offered_gpus else {})
        | {
            "network": options.access.ports,
            "secrets": options.access.secrets,
        }
    )
