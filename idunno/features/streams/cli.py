# The commands for streams.
from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING, TypedDict, Unpack

import click

from idunno.cli.common import render
from idunno.cli.common.options import MODEL, TEXT, Count, Section, group, stated
from idunno.cli.common.running import result, work

if TYPE_CHECKING:
    from idunno.features.streams.api import StreamInfo


class StreamOptions(TypedDict):
    """The options of `stream add`; None: not given."""

    source: str
    target: str
    dead_letters: str | None
    group: str | None
    start: str | None
    max_failures: int | None


@group("stream", section=Section.JOBS, brief="models between topics", example="idunno stream ls")
def stream() -> None:
    """Manage streams: models that run between two topics of Kafka or Redis.

    This is not for streamed responses, which `idunno predict` and `idunno chat` print as they
    arrive.
    """


@stream.command("add", example="idunno stream add scores digits --from kafka://k1/images --to kafka://k1/labels")
@click.argument("name", type=TEXT)
@click.argument("model", type=MODEL, metavar="MODEL_OR_APP")
@click.option(
    "--from",
    "source",
    type=TEXT,
    required=True,
    metavar="URL",
    help="The topic to read: kafka://HOST/TOPIC or redis://HOST/STREAM.",
)
@click.option("--to", "target", type=TEXT, required=True, metavar="URL", help="The topic for the responses.")
@click.option(
    "--dead-letters", type=TEXT, metavar="URL", help="The topic for bad messages. [default: the target with .dlq]"
)
@click.option("--group", type=TEXT, metavar="G", help="The consumer group. [default: idunno-NAME]")
@click.option(
    "--start",
    type=click.Choice(["earliest", "latest"]),
    help="Where a group without offsets begins. [default: earliest]",
)
@click.option(
    "--max-failures",
    type=Count(min=0),
    metavar="N",
    help="Wait if the model fails on more than N messages in a row; 0: never. [default: 100]",
)
def add(name: str, model: str, **options: Unpack[StreamOptions]) -> None:
    """Create or update the stream NAME, which sends each message of a topic to a model or
    application, and writes the responses to another topic.

    The nodes connect to the brokers, with passwords from their own environment: see `idunno docs
    streams`.
    """
    _say(work(lambda cluster: cluster.add_stream(name, model, **stated(options))))


@stream.command("ls", example="idunno stream ls")
def ls() -> None:
    """List the streams, with their lag and what they wait for. The counts are those since a
    stream's node took it."""
    found = work(lambda cluster: cluster.streams())
    result(found, lambda: _show(found))


@stream.command("pause", example="idunno stream pause scores")
@click.argument("name", type=TEXT)
def pause(name: str) -> None:
    """Stop the stream NAME after its current batch, until it is resumed."""
    work(lambda cluster: cluster.pause_stream(name))
    result({"name": name}, f"{name} paused")


@stream.command("resume", example="idunno stream resume scores")
@click.argument("name", type=TEXT)
def resume(name: str) -> None:
    """Continue the stream NAME from its committed offsets. This also lets the present owners of
    its model see the messages."""
    _say(work(lambda cluster: cluster.resume_stream(name)))


@stream.command("rm", example="idunno stream rm scores")
@click.argument("name", type=TEXT)
def rm(name: str) -> None:
    """Remove the stream NAME. Its topics and offsets stay in the broker."""
    work(lambda cluster: cluster.remove_stream(name))
    result({"name": name}, f"{name} removed")


def _say(info: StreamInfo) -> None:
    result(info, render.stream_state(info))


def _show(streams: Sequence[StreamInfo]) -> None:
    columns: list[render.Column[StreamInfo]] = [
        "name",
        "model",
        "state",
        ("node", lambda info: info.node or None),
        "lag",
        "succeeded",
        ("dead letters", lambda info: info.failed),
        "takeovers",
        "reason",
    ]
    render.table_of(streams, *columns, spare=["reason", "takeovers", "model"], reason="reason")


COMMANDS = (stream,)
