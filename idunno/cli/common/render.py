# Tables and progress bars.
#
# Rule 1: on a terminal, a table is made to fit: ids are short, and less important columns are left
#         out, and named. If it still does not fit, or the output is not a terminal, the table is
#         plain aligned text: one line for each row, and nothing is cut.
# Rule 2: a progress bar is drawn on standard error, and only when that is a terminal.
# Rule 3: untrusted text (logs, names, errors) never reaches a terminal with its control characters.
from __future__ import annotations

import contextlib
import re
import sys
from collections.abc import Callable, Collection, Iterator, Sequence
from operator import attrgetter
from typing import TYPE_CHECKING, Any, Final, NamedTuple

import click

from idunno.base.text import escaped

if TYPE_CHECKING:
    from idunno.cli.common.bar import Bar as Bar
    from idunno.client.serving.signatures import ModelSignature
    from idunno.features.streams.api import StreamInfo
    from idunno.scheduler.api.calls import ModelInfo, WorkerRow

PAD_MAX: Final = 60
"""The most characters to which a column is padded. Names and reasons are rarely longer."""
WIDTH_MAX: Final = 10_000
"""The width of a table that is only measured."""
REASON_WIDTH: Final = 40
"""The characters that a column of reasons needs to be easy to read."""
ID_SHOWN: Final = 8
"""The characters of a job's id that a terminal shows. Collisions are rare among 10,000 jobs, and
commands accept an id of this length."""
NAMES_SHOWN: Final = 5

_JOB_ID: Final = re.compile(r"\b[0-9a-f]{32}\b")

type Column[T] = str | tuple[str, Callable[[T], object]]
"""An attribute of the rows, or a title with the function that gives a row's value."""


def table(
    columns: Sequence[str],
    rows: Sequence[Sequence[Any]],
    *,
    ids: Collection[str] = (),
    spare: Sequence[str] = (),
    reason: str = "",
) -> None:
    """Print rows under their columns. Numbers are aligned to the right.

    On a terminal, jobs' ids in the columns `ids` are shortened. If it is too narrow, the columns
    `spare` are left out one by one. `reason` is the column of long text. If it is left out, it is
    written below the table. All three may name columns that the table does not have.
    """
    texts = [[cell(value) for value in row] for row in rows]
    if sys.stdout.isatty() and _on_terminal(_Table(columns, rows, texts), ids, spare, reason):
        return
    numeric = [_numeric(rows, place) for place in range(len(columns))]
    # A very long cell pushes only its own row to the right, not all the others.
    widths = [max(len(title), *(min(len(row[i]), PAD_MAX) for row in texts), 0) for i, title in enumerate(columns)]
    for row in [list(columns), *texts]:
        cells = [
            text.rjust(width) if right else text.ljust(width)
            for text, width, right in zip(row, widths, numeric, strict=True)
        ]
        click.echo("  ".join(cells).rstrip())


def table_of[T](
    rows: Sequence[T], *columns: Column[T], ids: Collection[str] = (), spare: Sequence[str] = (), reason: str = ""
) -> None:
    """A `table` with one object in each row."""
    getters: dict[str, Callable[[T], object]]
    getters = dict((column, attrgetter(column)) if isinstance(column, str) else column for column in columns)
    cells = [[get(row) for get in getters.values()] for row in rows]
    table(list(getters), cells, ids=ids, spare=spare, reason=reason)


class _Table(NamedTuple):
    columns: Sequence[str]
    values: Sequence[Sequence[Any]]
    texts: list[list[str]]


def _numeric(rows: Sequence[Sequence[Any]], place: int) -> bool:
    return bool(rows) and all(isinstance(row[place], (int, float)) or row[place] is None for row in rows)


def _on_terminal(whole: _Table, ids: Collection[str], spare: Sequence[str], reason: str) -> bool:
    """Print the table on the terminal, without some of its columns if need be.

    Returns False, and prints nothing, if it does not fit even then.
    """
    texts = [
        [short_ids(text) if title in ids else text for title, text in zip(whole.columns, row, strict=True)]
        for row in whole.texts
    ]
    shown = whole._replace(texts=texts)
    reasons: dict[str, list[str]] = {}
    if reason in whole.columns:
        place = whole.columns.index(reason)
        for values, row in zip(whole.values, texts, strict=True):
            if values[place]:
                reasons.setdefault(row[place], []).append(row[0])
    kept = [title for title in whole.columns if title != reason or reasons]
    for leaves in ("", *spare):
        kept = [title for title in kept if title != leaves]
        if _rich(shown, [whole.columns.index(title) for title in kept], reason):
            if reason not in kept:
                for text, names in reasons.items():
                    more = f" and {len(names) - NAMES_SHOWN} more" if len(names) > NAMES_SHOWN else ""
                    click.echo(f"{', '.join(names[:NAMES_SHOWN])}{more}: {text}")
            filled = (title for at, title in enumerate(whole.columns) if any(row[at] not in ("", "-") for row in texts))
            if hidden := [title for title in filled if title not in (*kept, reason)]:
                click.echo(f"too narrow for {', '.join(hidden)}: use a wider terminal, a pipe or --json", err=True)
            return True
    return False


def _rich(table: _Table, places: list[int], reason: str) -> bool:
    """Print the columns at `places`. If they do not fit, print nothing and return False."""
    from rich import box
    from rich.cells import cell_len
    from rich.console import Console
    from rich.table import Table
    from rich.text import Text

    # Use two blanks between columns, not three, so that nine columns leave more of 80 characters
    # for their texts.
    shown = Table(box=box.SIMPLE_HEAD, pad_edge=False, padding=(0, 1, 0, 0))
    for place in places:
        title = table.columns[place]
        # Only lists and the last column may be folded: an id in two parts can be neither read nor
        # copied.
        folded = place == places[-1] or any(isinstance(row[place], (list, tuple)) for row in table.values)
        longest = max((cell_len(row[place]) for row in table.texts), default=0)
        needed = min(REASON_WIDTH, longest) if title == reason else 0 if folded else max(longest, len(title))
        shown.add_column(
            title,
            justify="right" if _numeric(table.values, place) else "left",
            overflow="fold",
            no_wrap=not folded,
            min_width=needed or None,
        )
    for row in table.texts:
        shown.add_row(*(Text(row[place]) for place in places))  # Text: brackets in names are not markup
    console = Console()
    if console.measure(shown, options=console.options.update(max_width=WIDTH_MAX)).minimum > console.width:
        return False
    console.print(shown)
    return True


def short_ids(text: str) -> str:
    """`text` with jobs' ids cut to ID_SHOWN characters, which commands accept, too."""
    return _JOB_ID.sub(lambda found: found[0][:ID_SHOWN], text)


def cell(value: Any) -> str:
    if value is None:
        return "-"
    if isinstance(value, bool):
        return "yes" if value else "no"
    if isinstance(value, float):
        return f"{value:.3f}"
    if isinstance(value, (list, tuple)):
        return ", ".join(cell(item) for item in value)
    return printable(str(value))


printable = escaped


def model_state(model: ModelInfo | ModelSignature) -> str:
    return "loading" if model.loading else model.state


def running_state(info: ModelInfo) -> str:
    """`model_state`, unless the model is stopped or asleep."""
    if info.stopped:
        return "stopped"
    return "asleep" if info.asleep else model_state(info)


def model_memory(worker: WorkerRow) -> str:
    return f"{size(worker.memory_used)} of {size(worker.memory)}" if worker.memory else ""


def stream_state(info: StreamInfo) -> str:
    node = f" on {info.node}" if info.node and info.state != "paused" else ""
    lag = f", lag {info.lag:,}" if info.lag is not None else ""
    return printable(f"{info.name} is {info.state}{node}{lag}{info.reason and f': {info.reason}'}")


def counted(count: int, what: str, several: str = "") -> str:
    """A number with its noun: 1 version, 2 versions; 1 copy, 2 copies."""
    return f"{count} {what if count == 1 else several or f'{what}s'}"


def size(count: int) -> str:
    """A number of bytes for users, in the units of the progress bar: 512 B, 8.4 MB."""
    if count < 1000:
        return f"{count} B"
    value = float(count)
    for unit in ("kB", "MB", "GB"):
        value /= 1000
        if value < 999.95:  # a larger value would be written as 1000.0
            return f"{value:.1f} {unit}"
    return f"{value / 1000:.1f} TB"


@contextlib.contextmanager
def bar(what: str, *, in_bytes: bool = False, with_counts: bool = True) -> Iterator[Bar | None]:
    """Show a progress bar while the block runs. Gives None if there is no terminal for it."""
    if not sys.stderr.isatty():
        yield None
        return
    from idunno.cli.common.bar import drawn

    with drawn(printable(what)[:60], in_bytes=in_bytes, with_counts=with_counts) as shown:
        yield shown
