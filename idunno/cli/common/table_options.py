# The options that `infer`, `results` and `predict` share: what the model gets beside its rows, and
# where the results go.
from __future__ import annotations

import sys
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import IO, Any, Final

import click

from idunno.base.os_errors import naming
from idunno.cli.common.options import LOCAL, settings, together
from idunno.cli.common.running import STDOUT, protect_inputs, usage
from idunno.client.jobs.connectors import Target, target_of
from idunno.client.tables.formats import FORMATS, JSON_LINES, format_of

STREAM: Final = "-"


def _params(context: click.Context, option: click.Parameter, given: Sequence[str]) -> dict[str, Any]:
    import msgspec

    found: dict[str, Any] = {}
    for one in given:
        key, equals, value = one.partition("=")
        if not key or not equals or key in found:
            raise click.BadParameter(f"{key} is given twice" if key in found else f"write KEY=VALUE, not {one[:80]!r}")
        try:
            found[key] = msgspec.json.decode(value)
        except msgspec.DecodeError, UnicodeError:
            found[key] = value
    return found


def _columns(context: click.Context, option: click.Parameter, given: Sequence[str]) -> list[str]:
    """Each is a line of CSV, so that a name in quotes may contain a comma."""
    import csv

    names = [name for row in csv.reader(given, skipinitialspace=True) for name in row or [""]]
    if "" in names:
        raise click.BadParameter("a column's name is empty")
    return names


param_option: Final = click.option(
    "--param",
    "params",
    multiple=True,
    callback=_params,
    metavar="KEY=VALUE",
    help="Pass a parameter to the model. VALUE is JSON, or else a string.",
)
column_option: Final = click.option(
    "--column", default="", metavar="NAME", help="The column with the texts, images or recordings."
)
_keep: Final = partial(click.option, "--keep", multiple=True, callback=_columns, metavar="COL[,COL]")
keep_options: Final = together(
    _keep(help="Repeat these input columns in the table."),
    click.option("--keep-all", is_flag=True, help="Repeat all input columns in the table."),
    click.option(
        "--drop",
        multiple=True,
        callback=_columns,
        metavar="COL[,COL]",
        help="Hide these columns from a model that does not declare them.",
    ),
)
kept_option: Final = _keep(help="Repeat only these of the job's kept columns in the table.")
names_option: Final = click.option(
    "--names", multiple=True, callback=_columns, metavar="COL[,COL]", help="The columns of CSV files without a header."
)
output_option: Final = click.option(
    "-o",
    "--output",
    type=LOCAL,
    metavar="FILE",
    help="Write the results to FILE: a table if it ends in .csv, .parquet or .xlsx, else JSON Lines. - prints them.",
)
format_option: Final = click.option("--format", type=click.Choice(FORMATS), help="The format, whatever FILE is called.")
table_option: Final = click.option(
    "--table", default="", metavar="NAME", help="The table that gets the results, if --output is a database."
)
formulas_option: Final = click.option(
    "--no-escape-formulas", is_flag=True, help="In CSV, put no apostrophe before text that a spreadsheet would run."
)


@dataclass(frozen=True, slots=True)
class Output:
    name: str  # of a file, or STREAM
    format: str
    escape_formulas: bool = True

    @property
    def is_table(self) -> bool:
        return self.format != JSON_LINES

    @property
    def is_file(self) -> bool:
        """Whether nobody sees what is written before it is complete."""
        from idunno.client.files.local_files import is_replaceable

        return self.name != STREAM and is_replaceable(Path(self.name))

    @contextmanager
    def open(self) -> Iterator[IO[bytes]]:
        """A file is replaced only if the block succeeds."""
        from idunno.client.files.local_files import replacing

        if self.name == STREAM:
            with naming("standard output"):
                yield sys.stdout.buffer
                sys.stdout.buffer.flush()
        else:
            with replacing(Path(self.name)) as file:
                yield file


def chosen_target(
    name: str | None, format: str | None, no_escape: bool, table: str, inputs: Sequence[str] = ()
) -> Output | Target | None:
    """Like `chosen_output`, for the results of a job, which may also go to a URL."""
    target = target_of(name, table=table, format=format or "", escape_formulas=not no_escape)
    return target or chosen_output(name, format, no_escape, inputs)


def chosen_output(name: str | None, format: str | None, no_escape: bool, inputs: Sequence[str] = ()) -> Output | None:
    """None if neither a file nor a format was given. Raises UsageError if the file is one of
    `inputs`, OSError if it cannot be written."""
    from idunno.client.files.local_files import check_place
    from idunno.client.serving.job_input import files_read

    if name is None and format is None:
        return None
    name = STREAM if name is None else name
    output = Output(name, format_of(name, format), not no_escape)
    if name == STREAM and output.is_table and settings().json:
        raise usage(f"--format {format} and --json both write to standard output: add --output FILE")
    if name == STREAM and output.format in ("parquet", "xlsx") and sys.stdout.isatty():
        raise usage(f"{format} is not text: add --output FILE")
    protect_inputs(STDOUT if name == STREAM else Path(name), files_read(inputs))
    if name != STREAM:
        check_place(Path(name))
    return output


def check_keeps(output: Output | Target | None) -> None:
    """Raises UsageError."""
    if output is not None and not output.is_table:
        raise usage("JSON Lines has no kept columns: write a .csv, .parquet or .xlsx file, or add --format")
