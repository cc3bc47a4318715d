"""The command for the settings of a name."""

from __future__ import annotations

from pathlib import Path
from typing import TYPE_CHECKING, TypedDict, Unpack, cast

import click

from idunno.cli.common import project_options, render
from idunno.cli.common.options import LOCAL, TEXT, Count, Section, command, needless_yes, repeated
from idunno.cli.common.running import note, result, work

if TYPE_CHECKING:
    from idunno.client.api import Cluster
    from idunno.features.config.api import ConfigInfo, Setting


class _Changes(TypedDict, total=False):
    """The arguments of `Cluster.set_config`."""

    env: dict[str, str]
    env_file: Path
    secrets: tuple[str, ...]
    network: list[int]
    links: tuple[str, ...]
    memory: str
    workers: int
    min_workers: int
    max_workers: int
    health: str
    hosts: tuple[str, ...]
    public: bool
    keep_logs: bool
    volumes: tuple[str, ...]
    volume_size: str
    cache_dirs: tuple[str, ...]
    cache_size: str
    load_timeout: str
    request_timeout: str
    stop_timeout: str
    sleep_after: str
    allow_images: bool
    ephemeral: bool
    no_secondary: bool
    unset: tuple[str, ...]


@command(
    "config",
    section=Section.EVERYDAY,
    brief="variables and settings",
    example="idunno config churn --env THRESHOLD=0.2",
)
@click.argument("model", type=TEXT, metavar="NAME")
@repeated(
    "--env",
    callback=project_options.key_values,
    metavar="NAME=VALUE",
    help="An environment variable. May be repeated.",
)
@repeated(
    "--secret",
    "secrets",
    metavar="NAME",
    help="Pass your secret NAME (see `idunno secret set`) as an environment variable. May be repeated.",
)
@click.option("--env-file", type=LOCAL, metavar="FILE", help="Set the variables of this .env file, as secrets.")
@click.option(
    "--network",
    multiple=True,
    callback=project_options.ports,
    metavar="PORTS",
    help="Let it connect to these TCP ports of any host, such as 5432,443. The owner needs a grant.",
)
@repeated(
    "--link",
    "links",
    metavar="[HOST=]NAME:PORT",
    help="Let its container call the deployment NAME at http://NAME:PORT, or at HOST. May be repeated.",
)
@click.option("--memory", type=TEXT, metavar="SIZE", help="Replace a process that takes more memory, such as 2GB.")
@click.option("--workers", type=Count(min=1), metavar="N", help="The number of workers that serve it.")
@click.option("--min-workers", type=Count(min=1), metavar="N", help="Keep it loaded on at least this many workers.")
@click.option("--max-workers", type=Count(min=1), metavar="N", help="Use at most this many workers.")
@click.option("--health", type=TEXT, metavar="PATH", help="The web app's path that shows whether a process works.")
@repeated("--host", "hosts", metavar="HOST", help="Serve the web app at this host name. For admins. May be repeated.")
@click.option("--public", is_flag=True, help="Ask for no key at its host names. For admins.")
@click.option("--keep-logs", is_flag=True, help="Keep its log in private files on the workers.")
@repeated(
    "--volume", "volumes", metavar="PATH", help="Keep this path whole, also what the load writes. May be repeated."
)
@click.option("--ephemeral", is_flag=True, help="Keep nothing that the app writes, except in the paths of --volume.")
@click.option(
    "--no-secondary",
    is_flag=True,
    help="Keep its volume on one worker. Writes are faster, but the latest are lost with that machine.",
)
@click.option("--volume-size", type=TEXT, metavar="SIZE", help="The limit of all files that it keeps. Default: 10GB.")
@repeated(
    "--cache-dir",
    "cache_dirs",
    metavar="PATH",
    help="Keep this folder of its container on each worker, for downloads such as weights. May be repeated.",
)
@click.option("--cache-size", type=TEXT, metavar="SIZE", help="The limit of those folders on a worker. Default: 200GB.")
@click.option(
    "--load-timeout",
    type=TEXT,
    metavar="SECONDS",
    help="The time for a process's start, such as 900 or 15m, up to 1h. Default: that of model.toml, or 120, or 900 on GPUs.",
)
@click.option(
    "--request-timeout",
    type=TEXT,
    metavar="SECONDS",
    help="The time for one call of the model or app, up to 1h. Default: that of model.toml, or else a request waits 30 s.",
)
@click.option(
    "--stop-timeout",
    type=TEXT,
    metavar="SECONDS",
    help="The time for a process's shutdown, up to 1800. Default: 30, or 120 with a volume.",
)
@click.option(
    "--sleep-after",
    type=TEXT,
    metavar="DURATION",
    help="End its processes when it has been idle this long, such as 15m, up to 30d. The next request wakes it.",
)
@click.option("--allow-images", is_flag=True, help="Let its owners, such as CI, deploy containers. For admins.")
@repeated("--unset", metavar="KEY", help="Remove a setting, such as memory or env.THRESHOLD. May be repeated.")
@needless_yes
def config(model: str, **options: Unpack[_Changes]) -> None:
    """Show or change the settings of the model NAME, which outlast its deploys.

    They can be set before the first deploy. A change restarts the processes in turn, and the
    command waits for that. The variables, secrets and ports of `deploy` are settings too.

    This does not configure a node: see `idunno docs node-toml`.
    """
    changes = cast(_Changes, {name: value for name, value in options.items() if value})
    if changes:
        info = work(lambda cluster: cluster.set_config(model, told=note, **changes))
    else:
        info = work(lambda cluster: cluster.config(model))
    result(info, lambda: _show(info))
    if "hosts" in changes or "public" in changes:
        work(lambda cluster: _note_urls(cluster, info))
    if info.failures:
        note(f"warning: not all of this applies: {info.failures[0]}")


async def _note_urls(cluster: Cluster, info: ConfigInfo) -> None:
    from idunno.cli.common.web_urls import web_urls
    from idunno.features.domain.client.waiting import wait_for_hosts

    if info.version and (serving := await cluster.model(info.model)).state == "deployed":
        lines = (await web_urls(cluster, serving, waiting=note)).notes()
    else:  # its deploy prints the links
        lines = [f"warning: {text}" for text in (await wait_for_hosts(cluster, info.model, note)).obstacles()]
    for line in lines:
        note(line)


def _show(info: ConfigInfo) -> None:
    if not info.settings:
        click.echo(f"{info.model} has no settings")
        return
    rows = [(one.key, _value(one), _source(one, info.version)) for one in info.settings]
    render.table(["setting", "value", "from"], rows, reason="value")


def _value(setting: Setting) -> str:
    if setting.key.startswith("secret."):
        return "***"
    return setting.value or ('""' if setting.key.startswith("env.") else "yes")


def _source(setting: Setting, version: int) -> str:
    source = f"deploy of version {version}" if setting.source == "deploy" else setting.source
    return f"{source} (overridden by {setting.overridden_by})" if setting.overridden_by else source


COMMANDS = (config,)
