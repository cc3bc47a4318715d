# Runs the body of any command, and turns its outcome into an exit status.
#
# Rule 1: the exit status is 0 for done, 1 for failed with one line `error: what, numbers, next
#         step`, 2 for wrong usage, 3 for an unknown outcome. Only `exit_code_of` and `report` know
#         this.
# Rule 2: a read whose response was lost has changed nothing, so it has failed (1). 3 is only for a
#         change that may have happened.
# Rule 3: results go to standard output, everything else to standard error.
from __future__ import annotations

import contextlib
import errno
import os
import signal
import sys
import threading
import time
import warnings
from collections.abc import Awaitable, Callable, Iterable, Iterator
from itertools import chain
from typing import TYPE_CHECKING, Any, Final

import click

from idunno.base.errors import IdunnoError, InvalidArgument, ModelFailed, Unavailable
from idunno.base.garbage import lasting
from idunno.base.ids import check_no_login
from idunno.base.os_errors import reason
from idunno.cli.common import render
from idunno.cli.common.options import Command, settings

if TYPE_CHECKING:
    from pathlib import Path

    from idunno.client.api import Cluster

DONE, FAILED, USAGE, UNKNOWN, INTERRUPTED = 0, 1, 2, 3, 130  # 130: what shells use for Ctrl-C
STDIN, STDOUT = 0, 1

CHECK_FIRST: Final = "it may have happened: check before trying again"

NEXT_STEPS: Final = {
    errno.ENOSPC: "free some space there, or choose another place",
    errno.EDQUOT: "free some space there, or choose another place",
    errno.ENOENT: "check the path: is it spelled correctly, and does its folder exist?",
}
"""The next steps that are added to errors of the system that do not help by themselves."""

in_shell = False  # the interactive shell sets this: its commands all run in one process

Opener = Callable[[str | None, float | None], Awaitable["Cluster"]]


async def connect(where: str | None, timeout_s: float | None) -> Cluster:
    with contextlib.nullcontext() if "idunno.client.api" in sys.modules else lasting():
        from idunno.client.api import connect_async

    return await connect_async(where, timeout_s=timeout_s)


def work[T](body: Callable[[Cluster], Awaitable[T]], where: str | None = None, *, opener: Opener | None = None) -> T:
    """Run a command's body on a connection to `where`, or the cluster that its options name.
    `opener` replaces `connect`."""
    import asyncio

    try:
        return asyncio.run(_work(body, where, opener or connect))
    except asyncio.CancelledError:  # SIGTERM cancelled it
        raise KeyboardInterrupt from None


async def _work[T](body: Callable[[Cluster], Awaitable[T]], where: str | None, opener: Opener) -> T:
    import asyncio

    chosen = settings()
    if threading.current_thread() is threading.main_thread():
        task = asyncio.current_task()
        assert task is not None
        # SIGTERM ends like Ctrl-C, so that temporary files go away.
        asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, task.cancel)
    async with await opener(where or chosen.cluster, chosen.timeout_s) as cluster:
        cluster._confirm = confirm
        try:
            return await body(cluster)
        except IdunnoError as error:
            if cluster.session.changed or not error.may_have_happened:
                raise
            raise Unavailable(str(error)) from error


def run(arguments: list[str], command: click.Command, *, where: str = "") -> int:
    """Run a command line, and return its exit status.

    `where` ("line 3") tells the user which line of a script has an error.
    """
    try:
        check_no_login("the command line", *arguments)
        for name in ("IDUNNO_CLUSTER", "IDUNNO_HOME"):
            check_no_login(f"${name}", os.environ.get(name, ""))
        outcome = command.main(args=arguments, prog_name="idunno", standalone_mode=False)
        with printing():
            sys.stdout.flush()
    except BrokenPipeError:  # the reader of our output has closed it, so there is nothing more to say
        with contextlib.suppress(OSError, ValueError):
            os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())
        return FAILED
    except KeyboardInterrupt, click.Abort:
        # Python would warn about work that had not begun, which is not news to the user who stopped
        # it.
        warnings.filterwarnings("ignore", "coroutine .* was never awaited", RuntimeWarning)
        report("interrupted", where)
        return INTERRUPTED
    except Exception as error:  # noqa: BLE001 - every failure ends here, as one line and a status
        return report_failure(error, arguments, where)
    return outcome if isinstance(outcome, int) else DONE


def report_failure(error: Exception, arguments: list[str], where: str) -> int:
    """Print a command's error, and return its exit status."""
    code = exit_code_of(error)
    if isinstance(error, click.UsageError):
        if error.ctx is not None:
            note(error.ctx.get_usage())
            step = _option_hint(error, error.ctx, arguments) if isinstance(error, click.NoSuchOption) else ""
            report(f"{error.format_message().rstrip('.')}{step}; see `{error.ctx.command_path} --help`", where)
        else:
            report(f"{error.format_message().rstrip('.')}; see `idunno --help`", where)
    elif isinstance(error, click.ClickException):
        report(error.format_message(), where)
    elif isinstance(error, IdunnoError):
        for printed in getattr(error, "__notes__", ()):  # the traceback of a model
            note(printed)
        text, block = str(error) or type(error).__name__, ""
        if isinstance(error, InvalidArgument | ModelFailed):  # after an empty line, it may have something to paste
            text, _, block = text.partition("\n\n")
        report(f"{text}; {CHECK_FIRST}" if code == UNKNOWN and "see `" not in text else text, where)
        if block:
            note(f"\n{block}")
    elif isinstance(error, OSError):
        about = f"{error.filename}: " if error.filename is not None else ""
        step = NEXT_STEPS.get(error.errno or 0, "")
        report(f"{about}{reason(error)}{step and f'; {step}'}", where)
    else:
        report(f"internal: {type(error).__name__}: {error}; set IDUNNO_DEBUG=1 for the traceback", where)
    if os.environ.get("IDUNNO_DEBUG") == "1" and not isinstance(error, click.ClickException):
        import traceback

        traceback.print_exception(error, file=sys.stderr)
    return code


def _option_hint(error: click.NoSuchOption, ctx: click.Context, arguments: list[str]) -> str:
    """For `-w`, the long options that start with w. Otherwise, how to pass it as an argument."""
    if isinstance(ctx.command, Command) and error.option_name in ctx.command.instead_of:
        return f"; {ctx.command.instead_of[error.option_name]}"
    if error.possibilities:  # click suggests them itself
        return ""
    name, params = error.option_name, ctx.command.get_params(ctx)
    if name in arguments and (long := [text for one in params for text in one.opts if text.startswith(f"-{name}")]):
        return f"; try {' or '.join(long)}"
    takes_arguments = any(isinstance(one, click.Argument) for one in params)
    return "; if it is a name or a value, write -- before it" if takes_arguments else ""


def exit_code_of(error: BaseException) -> int:
    """The exit status that an error ends a command with."""
    if isinstance(error, click.UsageError):
        return USAGE
    if isinstance(error, IdunnoError) and error.may_have_happened:
        return UNKNOWN
    return FAILED


def report(text: str, where: str = "") -> None:
    """Write the line that reports a failure. It stays one line, whatever the text contains."""
    line = " ".join(text.split())
    note(f"error: {where}: {line}" if where else f"error: {line}")


def note(text: str) -> None:
    """Write a message for the user to standard error. Control characters are escaped."""
    lines = [render.printable(line) for line in text.split("\n")]
    # If standard error is full or closed, the message is lost, but the exit status still signals a
    # failure.
    with contextlib.suppress(OSError):
        # `file` is needed: the stream that click finds by itself bypasses a progress bar, and the
        # text would land on the bar's line.
        click.echo("\n".join(lines), err=True, file=sys.stderr)


def result(value: Any, show: str | Callable[[], None]) -> None:
    """Print the command's result: with --json as one JSON document, otherwise `show`, which is the
    text or a function that prints it."""
    if settings().json:
        json_line(value)
        return
    with printing():
        if isinstance(show, str):
            click.echo(show)
        else:
            show()


def json_line(value: Any) -> None:
    import msgspec

    with printing():
        click.echo(msgspec.json.encode(value))  # bytes: JSON is UTF-8, whatever the terminal's encoding is


@contextlib.contextmanager
def printing() -> Iterator[None]:
    """Write a result in this context, to distinguish a write error from a failure of the command.
    Raises OSError."""
    try:
        yield
    except BrokenPipeError:  # the reader has closed our output
        raise
    except OSError as error:
        done = f"{error.strerror}: the command was carried out, but its result could not be written"
        raise OSError(error.errno, done, "standard output") from None


def protect_inputs(output: Path | int, inputs: Iterable[Path] = ()) -> None:
    """Raises UsageError if writing to `output`, a path or a file descriptor, would change one of
    `inputs` or the file on standard input, such as the script of a shell."""
    from idunno.client.files.local_files import find_same_file

    read = find_same_file(output, chain([STDIN], inputs))
    if read is not None:
        written = "standard output" if output == STDOUT else output
        overwritten = "the file on standard input" if read == STDIN else f"the input {read}"
        raise usage(f"writing to {written} would overwrite {overwritten}: name another file")


def can_ask() -> bool:
    """Whether a user can see an offer and reply. With --json, a program reads the output."""
    return not settings().json and sys.stdin.isatty() and sys.stderr.isatty()


def usage(text: str) -> click.UsageError:
    """Wrong usage that click itself cannot see."""
    return click.UsageError(text, click.get_current_context())


def confirm(action: str, *, yes: bool, refusal: Callable[[str], Exception] = usage) -> None:
    """Return only if the user agrees to `action`, which follows "this would": by --yes, or on a
    terminal. Raises Exit if the user declines, and `refusal` if nobody can be asked."""
    if yes:
        return
    if not can_ask():
        raise refusal(f"this would {action}: confirm it with --yes")
    with interruptible():
        if not click.confirm(render.printable(f"This would {action}. Continue?"), err=True):
            note("nothing was changed")
            raise click.exceptions.Exit(FAILED)


@contextlib.contextmanager
def interruptible() -> Iterator[None]:
    """The context of a prompt, which a signal must be able to end."""
    with contextlib.ExitStack() as stack:
        if threading.current_thread() is threading.main_thread():
            # Within `work`, these only cancel the task, which waits here for the reply.
            stack.callback(signal.signal, signal.SIGINT, signal.signal(signal.SIGINT, signal.default_int_handler))
            # A handler in Python would miss a signal that comes just before the read.
            stack.callback(signal.signal, signal.SIGTERM, signal.signal(signal.SIGTERM, signal.SIG_DFL))
        yield


def seconds_since(began: float) -> float:
    """The seconds since `began`, a time of `time.monotonic`, rounded as in results."""
    return round(time.monotonic() - began, 3)
