"""The commands for notifications."""

import click

from idunno.base.errors import Unavailable
from idunno.cli.common import render
from idunno.cli.common.options import TEXT, Section, group
from idunno.cli.common.running import result, work
from idunno.features.secrets.cli import read_secret


@group("notify", section=Section.CLUSTER, brief="send alerts", example="idunno notify ls")
def notify() -> None:
    """Send a message when a problem opens and when it closes. For admins."""


@notify.command("add", example="idunno notify add https://chat.example.com/hooks/TOKEN")
@click.argument("url", type=TEXT, default="-")
@click.option("--heartbeat", is_flag=True, help="Send no messages, but a GET every minute while the cluster works.")
def add(url: str, heartbeat: bool) -> None:
    """Add a Slack-compatible webhook, or an Apprise URL such as mailtos://.

    Without URL, it is read from a prompt or standard input, and stays out of the shell's history.
    """
    url = read_secret("URL", "notify add") if url == "-" else url
    name = work(lambda cluster: cluster.add_notification(url, heartbeat=heartbeat))
    result({"name": name}, f"{name} added; try it with `idunno notify test`")


@notify.command("ls", example="idunno notify ls")
def ls() -> None:
    """List the targets, with their last delivery and error. No command shows a URL."""
    targets = work(lambda cluster: cluster.notifications())
    rows = [(one.name, one.delivered and f"{one.delivered[:19]}Z", one.error) for one in targets]
    result(targets, lambda: render.table(["name", "delivered", "error"], rows))


@notify.command("rm", example="idunno notify rm example.com-3fa2c1d0")
@click.argument("name", type=TEXT)
def rm(name: str) -> None:
    """Remove the target NAME."""
    work(lambda cluster: cluster.remove_notification(name))
    result({"name": name}, f"{name} removed")


@notify.command("test", example="idunno notify test")
def test() -> None:
    """Send a test message to every target, from the connected node."""
    targets = work(lambda cluster: cluster.test_notifications())
    lines = [f"{one.name}: {one.error or 'delivered'}" for one in targets]
    if not targets or any(one.error for one in targets):
        raise Unavailable("; ".join(lines) or "there is no target: run `idunno notify add`")
    result(targets, "\n".join(lines))


COMMANDS = (notify,)
