"""Reads an .env file as python-dotenv does. No error quotes its content."""

from __future__ import annotations

import io
from pathlib import Path
from typing import Final

from idunno.base.errors import InvalidArgument
from idunno.base.text import document_text
from idunno.models.hosted.variables import checked_variables

FILE_BYTES_MAX: Final = 1024 * 1024


def read_env_file(path: Path) -> dict[str, str]:
    """Raises OSError, and InvalidArgument also for a line that the library would skip."""
    from dotenv import dotenv_values
    from dotenv.parser import parse_stream

    with path.open("rb") as file:
        content = file.read(FILE_BYTES_MAX + 1)
    if len(content) > FILE_BYTES_MAX:
        raise InvalidArgument(f"{path} has more than {FILE_BYTES_MAX:,} bytes: give a file with lines of NAME=VALUE")
    try:
        text = io.StringIO(document_text(content), newline=None).read()
    except UnicodeDecodeError:
        raise InvalidArgument(f"{path} is not UTF-8: save it as UTF-8") from None
    for binding in parse_stream(io.StringIO(text)):
        if binding.error or (binding.key is not None and binding.value is None):
            source = binding.original.string  # with the blank lines before it
            line = binding.original.line + source.removesuffix(source.lstrip()).count("\n")
            raise InvalidArgument(f"{path}: line {line} is not NAME=VALUE: correct it, or begin it with #")
    try:
        return checked_variables(dotenv_values(stream=io.StringIO(text)))
    except InvalidArgument as error:
        raise InvalidArgument(f"{path}: {error}") from None
