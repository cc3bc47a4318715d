"""`idunno try`: a deploy and a request on a temporary node."""

from __future__ import annotations

import os
import re
import time
from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final, Unpack

import click

from idunno.base.errors import IdunnoError, NotFound
from idunno.cli.commands.predictions import given_input, output_lines
from idunno.cli.common.command_offer import late_hint, offering_command, run_for_trial
from idunno.cli.common.options import LOCAL, Section, command, repeated, split_at_separator
from idunno.cli.common.project_options import PROJECT_HEADINGS, ProjectFlags, key_values, project_options
from idunno.cli.common.running import can_ask, note, result, seconds_since, usage, work
from idunno.cli.common.table_options import param_option
from idunno.cli.common.web_urls import web_urls

if TYPE_CHECKING:
    from collections.abc import Coroutine

    from idunno.client.api import Cluster
    from idunno.models.findings import Finding

NAME: Final = "trial"
POLL_S: Final = 0.05


@command(
    "try",
    section=Section.EVERYDAY,
    brief="run a project once",
    example="""idunno try . '{"tenure": 5}' --route /predict""",
    headings=PROJECT_HEADINGS,
)
@click.argument("path", type=LOCAL)
@click.argument("data", nargs=-1, metavar="[VALUE|FILE]... [-- ARGUMENT...]")
@click.option("--api", default="", metavar="NAME", help="The entry point, if the model has several.")
@click.option("--task", default="", metavar="TASK", help="What an engine or a Hugging Face model does, such as chat.")
@repeated(
    "--option", "settings", callback=key_values, metavar="KEY=VALUE", help="A setting of its kind. May be repeated."
)
@click.option("--expect", type=LOCAL, metavar="FILE", help="Check it against this table, as deploy does.")
@project_options
@param_option
@offering_command(run_for_trial)
def try_(
    path: str,
    data: tuple[str, ...],
    api: str,
    task: str,
    settings: dict[str, str],
    expect: str | None,
    params: dict[str, Any],
    arguments: tuple[str, ...] = (),
    **options: Unpack[ProjectFlags],
) -> None:
    """Load the project or model in PATH on a temporary node, in the real sandbox, and send it one
    request, as `idunno predict` does. Its prints and tracebacks go to standard error.

    It needs no cluster, and keeps its packages for the next time. The value of each --secret comes
    from the environment variable of its name. With --container or image:, the node needs Podman,
    and the container gets no GPU. On a terminal, a Gradio or Streamlit app without an input is
    served until Ctrl-C.

    For a container, the words after -- go to its entry point, as with `idunno deploy`. With
    --route or --task, they do so only if one is an option, such as --model; otherwise they are
    inputs.
    """
    import asyncio

    from idunno.client.temporary import trial_node
    from idunno.planner.builds.places import implies_container

    data, typed = _split_words(data, path, options, task)
    arguments = arguments or typed  # a suggested command brings its own
    began, given = time.monotonic(), given_input(data) if data else None
    if unset := [name for name in options["secrets"] if name not in os.environ]:
        raise usage(f"a temporary node has no secrets: set the environment variable {unset[0]}")

    output = _Output()
    has_container = bool(options["container"]) or path.startswith("image:")
    may_serve, page = has_container and not data and can_ask(), ""

    async def answer(cluster: Cluster) -> list[Any]:
        nonlocal page
        for name in options["secrets"]:
            await cluster.set_secret(name, os.environ[name])
        device = "cpu" if has_container or implies_container(path) else ""  # in spite of its model.toml
        info = await cluster.deploy(
            NAME,
            path,
            api=api,
            task=task,
            options=settings,
            arguments=arguments,
            device=device,
            expect=expect,
            told=output.tell,
            **options,
        )
        if not data:
            urls = await web_urls(cluster, info)
            page = urls.notes()[0] if urls.is_page else ""
            if page and may_serve:
                note(f"{page} (Ctrl-C ends it)")
                await asyncio.Event().wait()
            return []
        found = await cluster.predict(NAME, given, params=params)
        if found.note:
            note(found.note)
        return found.outputs

    with trial_node(serves_http=may_serve) as directory:
        try:
            outputs = work(lambda cluster: _with_log(cluster, answer(cluster), output), str(directory))
        except IdunnoError as error:
            error.args, error.__notes__ = (_as_try(str(error)),), []  # the log has shown the traceback
            raise
        finally:
            if hint := late_hint(output.refusals.values()):
                note(f"{_as_try(hint)}\n")
    next_step = "run this on a terminal to open its page" if page else "give an input to call it"
    text = output_lines(outputs) if data else f"it loads: {next_step}\n"
    result({"outputs": outputs, "seconds": seconds_since(began)}, lambda: click.echo(text, nl=False))


class _Output:
    """A trial's notices and log. A refusal comes in both, and is shown once."""

    def __init__(self) -> None:
        self.refusals: dict[str, Finding] = {}  # by their lines
        self._told: set[str] = set()

    async def read_refusals(self, cluster: Cluster, version: int) -> None:
        from idunno.features.refusals.client import refusals_of

        self.refusals |= {f"warning: {one}": one for one in await refusals_of(cluster, NAME, version)}

    def tell(self, text: str) -> None:
        if not (text in self.refusals and text in self._told):
            note(_as_try(text))
        self._told.add(text)

    def log(self, line: str) -> None:
        if line in self.refusals:
            self.tell(line)
        else:
            note(_as_try(line))


def _split_words(
    words: tuple[str, ...], path: str, options: ProjectFlags, task: str
) -> tuple[tuple[str, ...], tuple[str, ...]]:
    """The inputs, and the arguments of a container. `--` may also precede an input such as -5."""
    from idunno.planner.builds.places import implies_container, is_export

    before, after = split_at_separator(words)
    if not (options["container"] or implies_container(path)):
        return words, ()
    takes_inputs = bool(options["route"] or task) or is_export(Path(path))
    has_option = any(re.match(r"--?[A-Za-z][\w.-]*(=|$)", word) and not os.path.exists(word) for word in after)
    return (words, ()) if takes_inputs and not has_option else (before, after)


def _as_try(advice: str) -> str:
    link = "deploy both, since a trial has no links, and run `idunno config NAME --link "
    advice = advice.replace(f"run `idunno config {NAME} --link ", link)
    advice = advice.replace(f"`idunno config {NAME} --env ", "`--env ")
    for flag in ("--load-timeout", "--request-timeout"):
        advice = advice.replace(f"`idunno config {NAME} {flag}", f"a deploy after `idunno config NAME {flag}")
    return advice.replace(f"idunno deploy {NAME} ", "idunno try ")


async def _with_log(cluster: Cluster, work: Coroutine[None, None, list[Any]], output: _Output) -> list[Any]:
    """Print the model's log while `work` runs, and once more for lines that were on their way."""
    import asyncio

    task, cursor = asyncio.create_task(work), dict[str, int]()
    while True:
        is_last = task.done()
        await asyncio.sleep(POLL_S)
        with suppress(NotFound):  # its files are still being sent
            log = await cluster.model_logs(NAME, after=cursor)
            cursor = log.cursor
            if log.truncated:
                note("(some lines are left out)")
            if log.lines:  # a process reports a refusal before it prints it
                await output.read_refusals(cluster, log.lines[-1].version)
            for line in log.lines:
                if line.process:  # the command reports a failed request itself
                    output.log(line.text)
        if is_last:
            return task.result()


COMMANDS = [try_]
