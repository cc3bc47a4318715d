# Finds numbers that an Excel workbook displays with leading zeros. python-calamine returns only
# their values.
from __future__ import annotations

import io
import posixpath
import re
import zipfile
from collections.abc import Iterator
from typing import Final
from xml.etree import ElementTree

from idunno.base.errors import InvalidArgument

_ZEROS: Final = re.compile(r"(\[[^]]*\])?(0{2,})(;.*)?")
"""The format of postal codes and other identifiers that are stored as numbers."""
_PLACE: Final = re.compile(r"([A-Z]{1,3})(\d{1,7})")
_WHOLE: Final = re.compile(r"(\d+)(\.0+)?")


def shown_with_zeros(content: bytes, sheet: str) -> Iterator[tuple[int, int, str]]:
    """(row, column, text) of each whole number that is shown with leading zeros. Raises
    InvalidArgument for a damaged workbook."""
    try:
        with zipfile.ZipFile(io.BytesIO(content)) as archive:
            if "xl/styles.xml" in archive.namelist() and (widths := _widths(archive)):
                with archive.open(_path(archive, sheet)) as file:
                    for _, cell in ElementTree.iterparse(file):
                        width = widths.get(cell.get("s", "")) if cell.tag.endswith("}c") else None
                        if width and (found := _number(cell)) and len(found[2]) < width:
                            yield found[0], found[1], found[2].zfill(width)
                        elif cell.tag.endswith("}row"):
                            cell.clear()  # a large sheet must not be in memory twice
    except (ElementTree.ParseError, zipfile.BadZipFile, KeyError, ValueError) as error:
        raise InvalidArgument(f"the workbook is damaged: {error}") from error


def _widths(archive: zipfile.ZipFile) -> dict[str, int]:
    """By style of a cell: how many digits it shows."""
    root = ElementTree.fromstring(archive.read("xl/styles.xml"))
    formats = {
        one.get("numFmtId"): _ZEROS.fullmatch(one.get("formatCode", ""))
        for one in root.iterfind("{*}numFmts/{*}numFmt")
    }
    styles = enumerate(root.iterfind("{*}cellXfs/{*}xf"))
    return {str(at): len(found[2]) for at, style in styles if (found := formats.get(style.get("numFmtId")))}


def _path(archive: zipfile.ZipFile, sheet: str) -> str:
    """The file of the sheet with this name. Raises KeyError."""
    sheets = ElementTree.fromstring(archive.read("xl/workbook.xml")).iterfind("{*}sheets/{*}sheet")
    relations = ElementTree.fromstring(archive.read("xl/_rels/workbook.xml.rels"))
    targets = {one.get("Id"): one.get("Target", "") for one in relations}
    (key,) = (
        value for one in sheets if one.get("name") == sheet for name, value in one.items() if name.endswith("}id")
    )
    return posixpath.join("/xl", targets[key]).lstrip("/")


def _number(cell: ElementTree.Element) -> tuple[int, int, str] | None:
    """The row, the column and the digits of a cell with an integer."""
    place = _PLACE.fullmatch(cell.get("r", ""))
    value = _WHOLE.fullmatch(cell.findtext("{*}v", ""))
    if place is None or value is None or cell.get("t", "n") != "n":
        return None
    column = 0
    for letter in place[1]:
        column = column * 26 + ord(letter) - 64
    return int(place[2]) - 1, column - 1, value[1]
