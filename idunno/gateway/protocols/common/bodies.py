# The content of a request, for the model's process to read.
#
# Rule 1: the first bytes decide the format. Names and types are only hints: by default, curl labels
#         every body as a form (application/x-www-form-urlencoded).
# Rule 2: for a model of strings, a form field is one string, whatever it looks like.
# Rule 3: so is a body of one line without a newline, unless it is JSON. For a model that takes any
#         values, a line with a numeric cell is a row instead.
from __future__ import annotations

import json
import re
from contextlib import suppress
from typing import Final

from idunno.base.errors import IdunnoError, InvalidArgument
from idunno.formats.detection import HEAD_BYTES, SUFFIXES, is_text
from idunno.gateway.http.forms import PLAIN_BYTES_MAX, Field, fields, plain_fields
from idunno.gateway.http.request import JSON, Request
from idunno.gateway.inference.core.request import Body, PackedRows
from idunno.gateway.inference.parameters import attach, of_query
from idunno.gateway.inference.service import InferenceService, ModelEndpoint
from idunno.inputs.common.cells import number
from idunno.models.envelopes import check_once
from idunno.models.signature import TEXT, Signature, row_size, takes_files

FORM: Final = b"application/x-www-form-urlencoded"
WHAT_TO_SEND: Final = "send a row or a list of rows as JSON, a CSV, or an image"
CELLS_CHECKED: Final = 100
"""The limit on cells checked to see whether a line is a row. All other requests wait meanwhile."""
_charset: Final = re.compile(rb';\s*charset="?([\w-]{1,40})', re.IGNORECASE).search
_CHARSETS: Final = re.compile(r"(iso|latin|windows|cp|utf-(16|32)|koi8|euc|gb|big5|shift.jis)[\w-]*")
"""Python has further codecs, such as punycode, which are no charsets and may take very long."""
_HIGH_BYTES: Final = bytes(range(128, 256))
_file_name: Final = re.compile(
    rb"[^\n,;]{1,300}(?:%b)" % "|".join(map(re.escape, SUFFIXES)).encode(), re.IGNORECASE
).fullmatch


def content_of(
    service: InferenceService, request: Request, endpoint: ModelEndpoint, packed: PackedRows | None = None
) -> tuple[PackedRows | Body, str]:
    """The content with the request's parameters, and a note on ignored ones. `packed`: its rows, if
    they are packed. Raises InvalidArgument, DecodeError, TooLarge."""
    try:
        return _with_parameters(service, request, endpoint, packed)
    except IdunnoError as error:
        endpoint.count_refusal(error)
        raise


def _with_parameters(
    service: InferenceService, request: Request, endpoint: ModelEndpoint, packed: PackedRows | None
) -> tuple[PackedRows | Body, str]:
    offered = of_query(request.target) if b"?" in request.target else {}
    if packed is not None:
        return attach(service, endpoint, packed, offered)
    if request.body.startswith(b"{") and request.headers.get(b"content-type") == JSON:  # the usual case
        return attach(service, endpoint, Body(request.body, ""), offered)
    form = _form(request)
    if any(field.is_file for field in form):  # then the other fields are not rows
        beside = {field.name: field.content.decode(errors="replace") for field in form if not field.is_file}
        check_once(offered, beside)
        offered |= beside
    return attach(service, endpoint, _body(request, form, endpoint.route.signature), offered)


def _form(request: Request) -> list[Field]:
    """Empty if the body is not a form."""
    kind = request.headers.get(b"content-type", b"")
    if not kind.lower().startswith(b"multipart/form-data"):
        return plain_fields(request.body) if kind.lower().startswith(FORM) else []
    if not (found := fields(request.body, kind)):
        raise InvalidArgument(f"the form has no fields: {WHAT_TO_SEND}")
    return found


def _body(request: Request, found: list[Field], signature: Signature | None) -> Body:
    if found:
        files = [field for field in found if field.is_file]
        if len(files) > 1:
            raise InvalidArgument(f"the form has {len(files)} files: send one with each request")
        if not files and len(found) > 1:
            return _record(found)
        if not files and _takes_a_string(signature):
            with suppress(UnicodeDecodeError):  # the file reader reports the error
                return Body(json.dumps(found[0].content.decode()).encode(), "json")
        return _file((files or found)[0].content, (files or found)[0].type)
    return plain_body(request.body, request.headers.get(b"content-type", b""), signature)


def plain_body(content: bytes, kind: bytes, signature: Signature | None) -> Body:
    """A body that is not a form. `kind`: its content type. Raises InvalidArgument."""
    if not takes_files(signature):
        content = _as_utf8(content, kind)
    if not _hint(content, kind.lower()) and (text := _plain_string(content, signature)) is not None:
        return Body(json.dumps(text).encode(), "json")
    return _file(content, kind)


def _as_utf8(content: bytes, kind: bytes) -> bytes:
    """A text in the charset that its content type names. What is valid UTF-8 is that: some clients
    label everything ISO-8859-1. Raises InvalidArgument."""
    named = _charset(kind)
    charset = named[1].decode().lower() if named else "utf-8"
    is_wide = charset.startswith(("utf-16", "utf-32")) and b"\0" in content[:HEAD_BYTES]
    if charset in ("utf-8", "utf8", "binary") or not (is_wide or is_text(content[:HEAD_BYTES].lstrip(_HIGH_BYTES))):
        return content
    if not is_wide:
        with suppress(UnicodeDecodeError):
            content.decode()
            return content
    if not _CHARSETS.fullmatch(charset):
        return content  # the readers say that it is not UTF-8
    try:
        return content.decode(charset).encode()
    except (LookupError, UnicodeError) as error:
        raise InvalidArgument(f"the body is not {charset}, as its Content-Type says: send it as UTF-8") from error


def _file(content: bytes, kind: bytes) -> Body:
    if not content.strip():
        raise InvalidArgument(f"the request has no body: {WHAT_TO_SEND}")
    return Body(content, _hint(content, kind.lower()))


def _takes_a_string(signature: Signature | None) -> bool:
    return signature is not None and [(spec.type, row_size(spec)) for spec in signature.inputs] == [(TEXT, 1)]


def _plain_string(content: bytes, signature: Signature | None) -> str | None:
    """None: the body is something else."""
    takes_any = signature is not None and signature.inputs[0].meaning in ("values", "arguments")
    if not (takes_any or _takes_a_string(signature)) or len(content) > PLAIN_BYTES_MAX:
        return None
    line = content.decode(errors="surrogateescape")  # invalid UTF-8 is not printable
    if line.lstrip()[:1] in ("", "[", "{") or not line.isprintable():
        return None
    if line.startswith('"'):
        with suppress(ValueError):
            return str(json.loads(line))
    is_row = takes_any and any(number(cell) is not None for cell in re.split("[,;|]", line, maxsplit=CELLS_CHECKED))
    return None if is_row else line


def _record(found: list[Field]) -> Body:
    """The fields of a form as a row with names. Raises InvalidArgument."""
    names = [field.name for field in found]
    if len(set(names)) < len(names):
        raise InvalidArgument(f"the form has several fields with the same name: {WHAT_TO_SEND}")
    return Body(json.dumps({field.name: field.content.decode(errors="replace") for field in found}).encode(), "json")


def _hint(content: bytes, kind: bytes) -> str:
    if content.lstrip()[:1] in (b"[", b"{"):
        return ""
    if kind.startswith(b"application/json"):
        return "json"  # a lone number or string
    return "image" if kind.startswith(b"image/") else ""


def likely_mistake(request: Request, content: bytes) -> str:
    """What the user may have done wrong in sending a request whose `content` was refused."""
    if _file_name(content):
        return " (this is a file name: put @ before it to make curl send the file)"
    if content[:2] in (b'"[', b'"{'):
        return " (this is a JSON string that contains JSON: it was encoded twice)"
    body, kind = request.body, request.headers.get(b"content-type", b"")
    if kind != FORM or body[:1] in (b"[", b"{") or b"\n" in body or b"\0" in body:
        return ""
    if not is_text(body[:HEAD_BYTES]):
        return " (curl -d drops bytes from a file: use --data-binary)"
    return " (curl -d joins the lines of a file: use --data-binary)" if b"," in body or b";" in body else ""
