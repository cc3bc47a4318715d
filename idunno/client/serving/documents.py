# Several .txt files, or a folder of them, as the input of a text model: each file is one row.
from __future__ import annotations

import logging
import os
from pathlib import Path
from typing import IO, Any, Final

from idunno.base.errors import InvalidArgument
from idunno.base.text import document_text
from idunno.client.serving.job_input import files_below, packed
from idunno.client.serving.tables import write_line
from idunno.formats.table_parts import text_parts_note
from idunno.models.signature import Signature, takes_text

FILE_COLUMN: Final = "file"
TEXT_COLUMN: Final = "text"


def documents_of(data: Any, signature: Signature | None) -> list[tuple[str, Path]] | None:
    """The documents in their order, each with its name; None if `data` is something else. A list
    must have Path objects, since strings are the texts themselves. Raises OSError."""
    if signature is None or not takes_text(signature):
        return None
    if isinstance(data, (str, os.PathLike)) and os.path.isdir(data):
        found = sorted((path.relative_to(data).as_posix(), path) for path in files_below(Path(data)))
    elif isinstance(data, (list, tuple)) and all(isinstance(one, os.PathLike) for one in data):
        found = [(os.fspath(one), Path(one)) for one in data]
    else:
        return None
    return found if found and all(path.suffix.lower() == ".txt" for _, path in found) else None


def pack_documents(documents: list[tuple[str, Path]], *, named: bool) -> IO[bytes]:
    """JSON Lines of the texts. `named`: as a table with the files' names. Raises InvalidArgument,
    OSError."""
    if note := text_parts_note(name for name, _ in documents):
        logging.getLogger("idunno.client").warning("%s", note)

    def write(file: IO[bytes]) -> None:
        for name, path in documents:
            write_line(file, {FILE_COLUMN: name, TEXT_COLUMN: _text(path)} if named else _text(path))

    return packed(write)


def _text(path: Path) -> str:
    try:
        return document_text(path.read_bytes())
    except UnicodeDecodeError:
        raise InvalidArgument(f"{path} is not UTF-8 text: save it in that encoding") from None
