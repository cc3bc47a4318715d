"""Offers to run the commands that a deploy has suggested. Scripts are never asked.

Rule 1: what runs is parsed from the printed lines, so the two cannot differ. Only what is never
        printed is added: a trial's request, and the values of private build arguments.
Rule 2: a command line asks at most once before a deploy's upload, and once after a deploy.
"""

from __future__ import annotations

import shlex
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from contextlib import contextmanager
from functools import partial, wraps
from typing import TYPE_CHECKING, Any, Final

import click

from idunno.base.errors import InvalidArgument, ModelFailed
from idunno.cli.common.running import can_ask, interruptible, report_failure

if TYPE_CHECKING:
    from idunno.client.deploy.hint import Hint
    from idunno.models.findings import Finding

_HAS_OFFERED: Final = "idunno.has_offered"
_HAS_OFFERED_EARLY: Final = "idunno.has_offered_early"
"""Keys of click's `meta`, which the commands that the offer runs share."""
type Command = Callable[..., None]
type RunPrinted = Callable[[list[str], Mapping[str, Any]], None]
"""Takes the words after `idunno`, and the arguments of the user's own command."""


class _Replacement(Exception):
    """The user's choice of the printed command. It ends the deploy, which has changed nothing."""


def offering_command(run_printed: RunPrinted) -> Callable[[Command], Command]:
    """Decorates a command that takes a path and the options of a project."""

    def decorate(command: Command) -> Command:
        return wraps(command)(lambda **typed: _run_and_offer(command, typed, run_printed))

    return decorate


def _run_and_offer(command: Command, typed: Mapping[str, Any], run_printed: RunPrinted) -> None:
    from idunno.client.deploy.hint import HINTS, IS_TRIAL, OFFER

    context = click.get_current_context()
    IS_TRIAL.set("name" not in typed)
    context.call_on_close(lambda: IS_TRIAL.set(False))
    hints: list[Hint] = []
    token, status, is_replaced = HINTS.set(hints), 0, False
    offer_token = OFFER.set(partial(_offering_early, context.meta) if _may_ask(typed) else None)
    try:
        command(**typed)
    except _Replacement:
        is_replaced = True
    except (InvalidArgument, ModelFailed) as error:
        if not _has_offer(hints, typed):
            raise
        status = report_failure(error, [], "")
    finally:
        HINTS.reset(token)
        OFFER.reset(offer_token)
    if not is_replaced and _has_offer(hints, typed) and _agrees(hints[-1]):
        context.meta[_HAS_OFFERED] = is_replaced = True
    if is_replaced:
        for words in _commands_in(hints[-1].offered_lines):
            run_printed(words, typed)
    elif status:
        raise click.exceptions.Exit(status)


@contextmanager
def _offering_early(meta: dict[str, Any], hint: Hint) -> Iterator[None]:
    """Asks after its body has printed the hint. Raises _Replacement if the user agrees."""
    with interruptible():  # from the first line on, to which a signal may be the reaction
        yield
        if hint.offered_lines and _HAS_OFFERED_EARLY not in meta:
            meta[_HAS_OFFERED_EARLY] = True
            if click.confirm("Run that instead? With no, your own command continues.", err=True):
                raise _Replacement


def run_for_deploy(words: list[str], typed: Mapping[str, Any], *, config: click.Command) -> None:
    """A RunPrinted, given the command `config`."""
    (name, *arguments), current = words, click.get_current_context()
    command = {"deploy": current.command, "config": config}[name]
    if typed["dry_run"] and command is config:
        return
    with command.make_context(name, arguments, parent=current.find_root()) as context:
        if command is not config:
            context.params |= {"dry_run": typed["dry_run"], "verbose": typed["verbose"]}
            if context.params["name"] == typed["name"]:  # the others are Compose's other services
                context.params["build_args"] = _with_private_values(context.params["build_args"], typed)
        command.invoke(context)


def run_for_trial(words: list[str], typed: Mapping[str, Any]) -> None:
    """A RunPrinted. `try` prints a deploy's words without the model's name."""
    current = click.get_current_context()
    printed = current.command.make_context("try", words[2:]).params
    printed |= {
        "arguments": printed["data"],  # it has no inputs, so these came after `--`
        "data": typed["data"],
        "params": typed["params"],
        "build_args": _with_private_values(printed["build_args"], typed),
    }
    assert current.command.callback is not None
    current.command.callback(**printed)


def late_hint(refusals: Collection[Finding]) -> str:
    """The hint for what the sandbox has refused after the deploy, if it has given none."""
    from idunno.client.deploy.hint import HINTS

    if not (refusals and (hints := HINTS.get())):
        return ""
    hints[-1].observed.extend(refusals)
    return hints[-1].text()


def _may_ask(typed: Mapping[str, Any]) -> bool:
    return can_ask() and not typed.get("yes") and _HAS_OFFERED not in click.get_current_context().meta


def _has_offer(hints: Sequence[Hint], typed: Mapping[str, Any]) -> bool:
    return _may_ask(typed) and bool(hints and hints[-1].offered_lines)


def _agrees(hint: Hint) -> bool:
    prompt = "Run the container's command now?" if hint.has_alternatives else "Run that now?"
    try:
        return click.confirm(prompt, err=True)
    except click.Abort:  # the deploy is over, so its status stands
        return False


def _commands_in(lines: Sequence[str]) -> list[list[str]]:
    """The words after `idunno`, as a shell splits them."""
    return [words[1:] for line in lines if (words := shlex.split(line, comments=True))]


def _with_private_values(build_args: Mapping[str, str | None], typed: Mapping[str, Any]) -> dict[str, str | None]:
    return {name: typed["build_args"].get(name) if value is None else value for name, value in build_args.items()}
