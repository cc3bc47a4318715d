# How the fields of an entry map to a message's value, key and headers
# (docs/integrations/streams.md).
#
# Rule 1: what `fields_of` writes for a stream, `message_of` reads back as it was.
# Rule 2: an entry that can be read in two ways has a fault, and keeps its fields as headers.
from __future__ import annotations

from typing import Final

import msgspec

from idunno.plugins.connectors.interface.brokers import Message

COLUMNS: Final = "*"
"""As the URL's `field`: every field is a column."""
_KEY: Final = b"key"
_VALUE: Final = b"value"
_HEADER: Final = b"header:"
_NULL_HEADER: Final = b"null-header:"
_HEADERS: Final = (_HEADER, _NULL_HEADER)
_ADVICE: Final = "add ?field=NAME to the source's URL for the field with the request, or ?field=* for columns"
_check_json: Final = msgspec.json.Decoder(msgspec.Raw).decode


def fields_of(message: Message, field: str | None) -> list[bytes]:
    """Names and values in turn."""
    fields = (
        [] if message.value is None else [_VALUE if field in (None, COLUMNS) else str(field).encode(), message.value]
    )
    if message.key is not None:
        fields += (_KEY, message.key)
    for name, value in message.headers:
        fields += (_NULL_HEADER + name.encode(), b"") if value is None else (_HEADER + name.encode(), value)
    return fields or [_NULL_HEADER, b""]  # an entry needs a field


def message_of(entry: str, fields: list[bytes] | None, field: str | None) -> Message:
    if fields is None:
        return Message(b"", offset=entry, fault="the entry was deleted or trimmed before its output was confirmed")
    pairs = list(zip(fields[::2], fields[1::2], strict=True))
    columns = {name: value for name, value in pairs if not name.startswith(_HEADERS)}
    plain = [name for name, _ in pairs if name in columns]
    has_headers = len(plain) < len(pairs)
    if len(columns) < len(plain):
        return _faulty(entry, pairs, "the entry has two fields of one name")
    if field is not None and field != COLUMNS:
        if field.encode() in plain or (has_headers and {*plain} <= {_KEY}):
            return _unwrapped(entry, pairs, field.encode())
        return _faulty(entry, pairs, f"the entry has no field {field}")
    if has_headers and {*plain} <= {_KEY, _VALUE}:
        return _unwrapped(entry, pairs, _VALUE)
    if field is None and (documents := [name for name, value in columns.items() if _is_document(value)]):
        if plain == documents[:1] or (documents == [_VALUE] and {*plain} == {_KEY, _VALUE}):
            return _unwrapped(entry, pairs, documents[0])
        return _faulty(entry, pairs, f"the entry has JSON beside other fields: {_ADVICE}")
    # Fields have no types, like the cells of a CSV file. In JSON, "41" would stay a string.
    table = _line(plain) + _line([*columns.values()])
    try:
        table.decode()
    except UnicodeDecodeError:
        return _faulty(entry, pairs, "the entry is not UTF-8 text: add ?field=NAME to the source's URL")
    headers = [("content-type", b"text/csv"), *(_header(*pair) for pair in pairs if pair[0] not in columns)]
    return Message(table, columns.get(_KEY), headers, 0, entry)


def _line(cells: list[bytes]) -> bytes:
    return b'"' + b'","'.join([cell.replace(b'"', b'""') for cell in cells]) + b'"\n'


def _unwrapped(entry: str, pairs: list[tuple[bytes, bytes]], field: bytes) -> Message:
    value, key, headers = None, None, []
    for name, content in pairs:
        if name == field:
            value = content
        elif name == _KEY:
            key = content
        else:
            headers.append(_header(name, content))
    return Message(value, key, headers, 0, entry)


def _faulty(entry: str, pairs: list[tuple[bytes, bytes]], fault: str) -> Message:
    return Message(b"", None, [_header(*pair) for pair in pairs], 0, entry, fault)


def _header(name: bytes, value: bytes) -> tuple[str, bytes | None]:
    if name.startswith(_NULL_HEADER):
        return name.removeprefix(_NULL_HEADER).decode(errors="backslashreplace"), None
    return name.removeprefix(_HEADER).decode(errors="backslashreplace"), value


def _is_document(value: bytes) -> bool:
    """A JSON object or array."""
    if not value.lstrip().startswith((b"{", b"[")):
        return False
    try:
        _check_json(value)
    except msgspec.DecodeError, RecursionError:
        # Damaged JSON must not pass for a column of text, but "[urgent] call me" is one.
        return value.lstrip().startswith((b'{"', b"[{", b"[["))
    return True
