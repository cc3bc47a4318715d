# Prints the chunks of a streamed output as they arrive.
from __future__ import annotations

import json
import sys
from typing import Any

import click

from idunno.cli.common import render
from idunno.cli.common.running import printing


class ChunkPrinter:
    """Strings are printed as running text, and other values as lines of JSON."""

    def __init__(self) -> None:
        self._is_in_line = False

    def print(self, chunk: Any) -> None:
        if not isinstance(chunk, str):
            self.end_line()
            chunk = json.dumps(chunk, ensure_ascii=False) + "\n"
        elif sys.stdout.isatty():  # a model must not control the terminal
            chunk = "\n".join(map(render.printable, chunk.split("\n")))
        if chunk:
            self._is_in_line = False  # in case it cannot be written
            with printing():
                click.echo(chunk, nl=False, color=True)
            self._is_in_line = not chunk.endswith("\n")

    def end_line(self) -> None:
        if self._is_in_line:
            self.print("\n")
