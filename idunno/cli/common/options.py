# The options and types of arguments that all commands share.
#
# Rule 1: --json, --cluster and --timeout are options of every command and every group, so they may
#         appear anywhere. The last one wins.
# Rule 2: every command's help ends in an example. `command` does not accept one without it.
# Rule 3: this module and the command modules import nothing heavy at their top, so that `idunno
#         --help` is fast.
from __future__ import annotations

import os
import re
import time
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from enum import Enum
from functools import partial, reduce
from typing import Any, Final

import click

from idunno.base.times import DURATION_MAX_S, age_ms, parse_duration_s, parse_until

_META: Final = "idunno.settings."
_ARGUMENTS: Final = "idunno.arguments"
COUNT_MAX: Final = 2**31 - 1
"""The largest count. The cluster decides what is too many; this limit only makes sure that the
number can be sent."""
AHEAD_MS: Final = 60_000
"""A time may be this far ahead of this machine's clock, because a node may have printed it, and
clocks differ."""
_SECONDS: Final = "%Y-%m-%dT%H:%M:%S"


@dataclass(frozen=True, slots=True)
class Settings:
    """The common options of the command that runs."""

    json: bool
    cluster: str | None
    timeout_s: float | None


def settings() -> Settings:
    meta = click.get_current_context().meta
    return Settings(bool(meta.get(_META + "json")), meta.get(_META + "cluster"), meta.get(_META + "timeout"))


def split_at_separator(words: tuple[str, ...]) -> tuple[tuple[str, ...], tuple[str, ...]]:
    """The last arguments of the command that runs: those before its `--`, and those after it."""
    typed = click.get_current_context().meta[_ARGUMENTS]
    count_after = len(typed) - typed.index("--") - 1 if "--" in typed else 0
    count_before = max(0, len(words) - count_after)
    return words[:count_before], words[count_before:]


def ends_the_line(words: tuple[str, ...]) -> bool:
    """Whether these arguments were typed last, with no option or `--` among or after them."""
    return bool(words) and click.get_current_context().meta[_ARGUMENTS][-len(words) :] == words


def stated(options: Mapping[str, Any]) -> dict[str, Any]:
    """The options that have a value, as arguments of a method whose defaults apply to the rest."""
    return {name: value for name, value in options.items() if value is not None}


def parse_time_ms(text: str, now_ms: int) -> int:
    """An ISO time (UTC if it names no zone), or a duration before now, in ms since 1970."""
    moment = _moment(text)
    if moment is not None and text.strip().isdigit():
        raise ValueError(
            f"{text[:40]} may be a date or a number of seconds: write {moment:%Y-%m-%d}, or {text.strip()[:40]}s"
        )
    if moment is not None:
        return round((moment if moment.tzinfo is not None else moment.replace(tzinfo=UTC)).timestamp() * 1000)
    try:
        ago_s = parse_duration_s(text)
    except ValueError:
        raise ValueError(
            f"{text[:40]!r} is not a time: write 2026-11-20T14:00:00Z, or how long ago: 45s, 30m, 12h, 1d"
        ) from None
    if ago_s > DURATION_MAX_S:
        raise ValueError(f"{text[:40]} is more than 100 years ago")
    return now_ms - round(ago_s * 1000)


def explain_time(text: str, now_ms: int, *, past: bool) -> str:
    """A hint about an ISO time that the user may have meant differently; "" when there is none.

    Users type what the clock on their wall shows, but a time without a zone is UTC. `past`: only a
    time up to now makes sense. Then a time without a zone that lies in the future raises
    ValueError, because the user meant another zone.
    """
    moment = _moment(text)
    if moment is None:
        return ""
    is_future = past and parse_time_ms(text, now_ms) > now_ms + AHEAD_MS
    now = datetime.fromtimestamp(now_ms // 1000, UTC)
    if moment.tzinfo is not None:
        return f"{text} is in the future: this machine's clock shows {now:{_SECONDS}}Z" if is_future else ""
    here = moment.astimezone()  # read as a time in this machine's zone
    if is_future:
        raise ValueError(
            f"{text} is taken as UTC, and so it is in the future: now it is {now:{_SECONDS}}Z; for this machine's time "
            f"write {here.isoformat()}"
        )
    if not here.utcoffset():
        return ""
    meant = moment.replace(tzinfo=UTC).astimezone()
    return f"{text} is taken as UTC, {meant:%H:%M:%S} here; for this machine's time write {here.isoformat()}"


def _moment(text: str) -> datetime | None:
    try:
        return datetime.fromisoformat(text.strip())
    except ValueError:
        return None


class _ParsedType(click.ParamType):  # type: ignore[type-arg]  # older clicks cannot subscript it
    """A type of argument whose `parse` raises ValueError for wrong usage."""

    def parse(self, text: str) -> Any:
        raise NotImplementedError

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> Any:
        try:
            return self.parse(value) if isinstance(value, str) else value
        except ValueError as error:
            self.fail(str(error), param, ctx)


class Duration(_ParsedType):
    """A duration in seconds, above zero."""

    name = "duration"

    def parse(self, text: str) -> float:
        seconds = parse_duration_s(text)
        if seconds <= 0:
            raise ValueError(f"{text} is too short: give more than 0")
        if seconds > DURATION_MAX_S:
            raise ValueError(f"{text} is more than 100 years")
        return seconds


class Age(_ParsedType):
    """A duration in seconds after which something is deleted. It needs its unit."""

    name = "duration"

    def parse(self, text: str) -> float:
        return age_ms(text) / 1000


class Moment(_ParsedType):
    """A time, in ms since 1970. `past`: a time later than now makes no sense."""

    name = "time"

    def __init__(self, *, past: bool = True) -> None:
        self._past = past

    def parse(self, text: str) -> int:
        now_ms = time.time_ns() // 1_000_000
        at_ms = parse_time_ms(text, now_ms)
        if told := explain_time(text, now_ms, past=self._past):
            click.echo(told, err=True)
        return at_ms


class Until(_ParsedType):
    """When something ends: a later moment in this machine's time zone, or how long from now."""

    name = "time"

    def parse(self, text: str) -> datetime | timedelta:
        return parse_until(text, datetime.now().astimezone())


class Text(click.ParamType):  # type: ignore[type-arg]  # older clicks cannot subscript it
    """Any string that can be sent. `empty` allows the empty string."""

    name = "text"

    def __init__(self, *, empty: bool = False) -> None:
        self._empty = empty

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> str:
        """It is wrong usage if its bytes on the command line were not UTF-8, because everything is
        sent as UTF-8."""
        text = str(value)
        try:
            text.encode()
        except UnicodeEncodeError as error:
            byte = ord(text[error.start]) & 0xFF  # os.fsdecode keeps bytes that it cannot decode like this
            self.fail(
                f"{text[:40]!r} is not UTF-8: its character {error.start + 1} is the byte 0x{byte:02x}", param, ctx
            )
        return text if self._empty else given(text, self, param, ctx)


class Named(Text):
    """A name of something in the cluster. The shell completes it with names of this `kind`. Only a
    prefix may be empty."""

    def __init__(self, kind: str) -> None:
        super().__init__(empty=kind == "prefix")
        self.name = kind  # file | prefix | model | job | node | any
        self.kind = kind


class LocalPath(click.Path):
    """A local path. Opening it later shows whether it exists and may be read, and reports that as
    an error of its own."""

    def __init__(self) -> None:
        super().__init__(path_type=str, readable=False)

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> Any:
        given(os.fspath(value), self, param, ctx)  # an empty path would mean the current directory
        return super().convert(value, param, ctx)


class Count(click.IntRange):
    """A number of something, at least `min`."""

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> int:
        number: int = super().convert(value, param, ctx)
        if number > COUNT_MAX:
            self.fail(f"{number} is more than {COUNT_MAX:,}", param, ctx)
        return number


def given(text: str, kind: click.ParamType, param: click.Parameter | None, ctx: click.Context | None) -> str:  # type: ignore[type-arg]
    """`text` itself. It is wrong usage if it looks like the result of an unset variable in a
    script.

    "$UNSET" leaves an empty string, and `--dir $UNSET` takes the option after it as its value.
    Neither is what the user meant.
    """
    if not text:
        kind.fail("it is empty; is a variable unset?", param, ctx)
    options = ctx.command.params if ctx is not None and isinstance(param, click.Option) else []
    if any(text in option.opts for option in options if isinstance(option, click.Option)):
        kind.fail(f"{text} is an option; is a variable before it unset?", param, ctx)
    return text


FILE, PREFIX, MODEL, JOB, NODE, ANY = (Named(kind) for kind in ("file", "prefix", "model", "job", "node", "any"))
LOCAL: Final = LocalPath()
TEXT: Final = Text()
BATCH: Final = Count(min=1)


def _remember(ctx: click.Context, param: click.Parameter, value: Any) -> None:
    if value is not None and value is not False:
        assert param.name is not None
        ctx.meta[_META + param.name] = value


def _common() -> list[click.Parameter]:
    option = partial(click.Option, expose_value=False, callback=_remember)
    return [
        option(["--json", "json"], is_flag=True, help="Print only one JSON document on standard output."),
        option(
            ["--cluster"],
            type=TEXT,
            metavar="WHERE",
            help="The cluster to use: a cluster or node directory, or HOST:PORT after a login. [default: "
            "$IDUNNO_LOGIN, $IDUNNO_CLUSTER, ~/.idunno/local, the only login]",
        ),
        option(["--timeout"], type=Duration(), metavar="SECONDS", help="Time out after this long, e.g. 30 or 5m."),
    ]


DATASET_HELP: Final = "Dataset: "
"""The beginning of the help of each option that only dataset jobs have."""
FOR_ONE: Final = (
    "`idunno models {name}` shows one app or model, with its URLs, and `idunno explain {name}` why it waits"
)
"""The `if_named` of the commands that show the whole cluster."""
_OF_DATASETS: Final = "Options of dataset jobs"


class Section(Enum):
    """The sections of `idunno --help`, in order."""

    EVERYDAY = "Everyday commands"
    MODELS = "Models and web apps"
    JOBS = "Jobs, datasets and streams"
    CLUSTER = "Clusters and nodes"
    FILES = "Files"
    TOOLS = "Logs and tools"


def as_name(word: str) -> str:
    """For a suggested command: the user's word if it may be a deployment's name, or else NAME."""
    return word if re.fullmatch(r"\w[\w.-]{0,63}", word, re.ASCII) else "NAME"


class Command(click.Command):
    """A command or group with an example and the common options. A top-level one also has a
    `section` and a `brief` for `idunno --help`. `example` may have several lines. `headings` has
    the flags that its help lists under each heading. `if_named`, for a command without arguments,
    says what to run for one deployment, with `{name}` for that. `instead_of` has advice for the
    options of similar tools."""

    def __init__(
        self,
        name: str | None,
        *,
        example: str,
        section: Section | None = None,
        brief: str = "",
        headings: Mapping[str, Sequence[str]] | None = None,
        if_named: str = "",
        instead_of: Mapping[str, str] | None = None,
        **attributes: Any,
    ) -> None:
        self._if_named, self.instead_of = if_named, instead_of or {}
        self.examples, self.section, self.headings = example.splitlines(), section, headings or {}
        title = "Examples:" if len(self.examples) > 1 else "Example:"
        epilog = "\n  ".join([f"\b\n{title}", *self.examples])
        super().__init__(name, epilog=epilog, short_help=brief or None, **attributes)
        self.params.extend(_common())

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        """Click drops the `--` and the places of options, so note the arguments as typed."""
        ctx.meta[_ARGUMENTS] = tuple(args)
        ctx.allow_extra_args |= bool(self._if_named)
        extra = super().parse_args(ctx, args)
        if extra and self._if_named and not ctx.resilient_parsing:
            ctx.fail(f"`{self.name}` takes no argument: {self._if_named.format(name=as_name(extra[0]))}")
        return extra

    def format_options(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        """List the options under their headings."""
        heading_of = {flag: heading for heading, flags in self.headings.items() for flag in flags}
        sections: dict[str, list[tuple[str, str]]] = {one: [] for one in ("Options", *self.headings, _OF_DATASETS)}
        for option in self.get_params(ctx):
            if not isinstance(option, click.Option) or (row := option.get_help_record(ctx)) is None:
                continue
            if row[1].startswith(DATASET_HELP):
                text = row[1].removeprefix(DATASET_HELP)
                sections[_OF_DATASETS].append((row[0], text[0].upper() + text[1:]))
            else:
                sections[heading_of.get(option.opts[0], "Options")].append(row)
        if not (self.headings or sections[_OF_DATASETS]):
            super().format_options(ctx, formatter)  # a group adds its commands
            return
        for heading, rows in sections.items():
            if rows:
                with formatter.section(heading):
                    formatter.write_dl(rows)


class Group(Command, click.Group):
    command_class = Command

    def __init__(self, name: str | None = None, **attributes: Any) -> None:
        # A missing subcommand is reported in one line, like every other error.
        super().__init__(name, no_args_is_help=False, **attributes)

    def format_commands(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        """Show whole sentences. Click would cut each of them to one line."""
        with formatter.section("Commands"):
            formatter.write_dl([(name, brief_help(found)) for name, found in sorted(self.commands.items())])


def repeated[F: Callable[..., Any]](*names: str, **attributes: Any) -> Callable[[F], F]:
    """An option that takes text, and may be given several times."""
    return click.option(*names, type=TEXT, multiple=True, **attributes)


def together[F: Callable[..., Any]](*options: Callable[[Any], Any]) -> Callable[[F], F]:
    """One decorator that adds all these options to a command, in this order."""
    return lambda function: reduce(lambda decorated, option: option(decorated), reversed(options), function)


def brief_help(command: click.Command) -> str:
    """The sentence that says what a command does. It is never cut."""
    return command.get_short_help_str(limit=10_000)


def command[F: Callable[..., Any]](name: str, *, example: str, **attributes: Any) -> Callable[[F], Command]:
    """Define a command. `example` is a complete command line; see `Command` for the rest."""
    return click.command(name, cls=Command, example=example, **attributes)


def group[F: Callable[..., Any]](name: str, *, example: str, **attributes: Any) -> Callable[[F], Group]:
    return click.group(name, cls=Group, example=example, **attributes)


needless_yes = click.option("--yes", is_flag=True, hidden=True, expose_value=False)
"""For a command that asks nothing, but that scripts give `--yes`."""
