# Asks a model about a few values or files at once (`idunno predict`).
from __future__ import annotations

import json
import os
import time
from pathlib import Path
from typing import Any

import click

from idunno.cli.common.options import MODEL, Section, command
from idunno.cli.common.running import note, result, seconds_since, usage, work


@command("predict", section=Section.MODELS, brief="get a prediction", example="idunno predict digits seven.png")
@click.argument("model", type=MODEL)
@click.argument("data", nargs=-1, required=True, metavar="VALUE|FILE...")
def predict(model: str, data: tuple[str, ...]) -> None:
    """Have MODEL, or an application, answer at once, and print an answer a line.

    VALUE is JSON: a row such as '[5.1, 3.5, 1.4, 0.2]', or a list of rows; other text is a text.
    FILE is a picture, a table or an array. For many rows use `idunno infer`.
    """
    given = _given(data)
    began = time.monotonic()
    found = work(lambda cluster: cluster.predict(model, given))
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
    result(document, lambda: click.echo("\n".join(json.dumps(output, ensure_ascii=False) for output in found.outputs)))


def _given(data: tuple[str, ...]) -> Any:
    """What the client gets: a file, a list of pictures, or a value."""
    from idunno.client.serving.job_input import kind_of_file
    from idunno.inputs.common.detection import kind_of_name

    files = [one for one in data if os.path.exists(one)]
    if files and len(files) < len(data):
        missing = next(one for one in data if one not in files)
        raise usage(f"{files[0]} is a file, {missing[:80]} is none: give values or files, not both")
    if files:
        if len(files) > 1 and (other := [one for one in files if kind_of_file(Path(one)) != "image"]):
            raise usage(f"{other[0]} is no picture: give several pictures, or one file of another kind")
        return files[0] if len(files) == 1 else files
    values = []
    for one in data:
        try:
            values.append(json.loads(one))
        except ValueError:
            if kind_of_name(one) is not None:
                raise usage(f"there is no file {one}") from None
            values.append(one)
    if len(values) > 1 or isinstance(values[0], str):
        return values
    return values[0]


COMMANDS = [predict]
