# `idunno predict`: one online request for a few values or files.
from __future__ import annotations

import json
import os
import time
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click

from idunno.cli.common import render
from idunno.cli.common.chunks import ChunkPrinter
from idunno.cli.common.options import MODEL, Section, command, settings
from idunno.cli.common.running import note, result, seconds_since, usage, work
from idunno.cli.common.table_options import (
    STREAM,
    Output,
    chosen_output,
    column_option,
    format_option,
    formulas_option,
    output_option,
    param_option,
)
from idunno.plugins.connectors.registry import connector_of, scheme_of, without_secrets

if TYPE_CHECKING:
    from idunno.client.serving.predictions import Prediction


@command("predict", section=Section.EVERYDAY, brief="get a prediction", example="idunno predict digits seven.png")
@click.argument("model", type=MODEL)
@click.argument("data", nargs=-1, required=True, metavar="VALUE|FILE...")
@click.option("--no-stream", is_flag=True, help="Print the whole output at the end, even if the model streams.")
@output_option
@format_option
@column_option
@param_option
@formulas_option
def predict(
    model: str,
    data: tuple[str, ...],
    no_stream: bool,
    output: str | None,
    format: str | None,
    no_escape_formulas: bool,
    column: str,
    params: dict[str, Any],
) -> None:
    """Send one request to MODEL, or to an application, and print one output on each line.

    VALUE is JSON: a row such as '[5.1, 3.5, 1.4, 0.2]', or a list of rows. Anything else is a
    string. FILE is an image, a table or an array. For many rows, or to keep columns, use
    `idunno infer`.

    If the model streams and there is one input, its chunks are printed as they arrive.
    """
    given, chunks = given_input(data), ChunkPrinter()
    if scheme_of(output):
        raise usage("predict writes only local files: use `idunno infer` to write to a URL")
    target = chosen_output(output, format, no_escape_formulas, [one for one in data if os.path.exists(one)])
    if target is not None and target.name == STREAM and not target.is_table:
        target = None  # that is the default
    began = time.monotonic()
    on_chunk = None if no_stream or settings().json or target is not None else chunks.print
    try:
        found = work(lambda cluster: cluster.predict(model, given, on_chunk=on_chunk, column=column, params=params))
    finally:
        chunks.end_line()
    if found.request:
        note(f"request {found.request}")
    if found.note:
        note(found.note)
    if found.default:
        note(f"this is the default: {found.default}")
    document = {
        "model": found.model,
        "version": found.version,
        "outputs": found.outputs,
        "seconds": seconds_since(began),
        "note": found.note,
        "request": found.request,
    }
    document |= {"variants": found.variants} if found.variants else {}
    document |= {"default": True, "why": found.default} if found.default else {}
    lines = output_lines(found.outputs)
    if target is not None:
        _write(found, lines, target)
        lines = "" if target.name == STREAM else f"{render.counted(len(found.outputs), 'output')} in {target.name}\n"
    result(document, lambda: click.echo(lines, nl=False))


def output_lines(outputs: list[Any]) -> str:
    return "".join(json.dumps(output, ensure_ascii=False) + "\n" for output in outputs)


def _write(found: Prediction, lines: str, output: Output) -> None:
    with output.open() as file:
        if not output.is_table:
            file.write(lines.encode())
            return
        with found._table() as table:
            table.write(file, output.format, escape_formulas=output.escape_formulas)
    for text in table.notes:
        note(text)


def given_input(data: tuple[str, ...]) -> Any:
    """What the client gets: a file, a list of files, or a value."""
    from idunno.formats.detection import kind_of_name

    files = [one for one in data if os.path.exists(one)]
    if files and len(files) < len(data):
        missing = next(one for one in data if one not in files)
        raise usage(f"{files[0]} is a file, but {missing[:80]} does not exist: give values or files, not both")
    if files:
        return files[0] if len(files) == 1 else list(map(Path, files))
    values = []
    for one in data:
        try:
            values.append(json.loads(one))
        except ValueError:
            if connector_of(one) is not None or (scheme_of(one) and kind_of_name(one) is not None):
                raise usage(
                    f"predict does not read {without_secrets(one)}: use `idunno infer`, or to send it as text, write it "
                    "as JSON: '\"TEXT\"'"
                ) from None
            if kind_of_name(one) is not None:
                raise usage(f"there is no file {one}; to send it as text, write it as JSON: '\"TEXT\"'") from None
            values.append(one)
    if len(values) > 1 or isinstance(values[0], str):
        return values
    return values[0]


COMMANDS = [predict]
