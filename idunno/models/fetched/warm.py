"""The requests of `--warm`, which make a project download what it loads lazily."""

from __future__ import annotations

import json
import mimetypes
import re
import secrets
import shlex
from collections.abc import Sequence
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Final
from urllib.parse import parse_qsl, quote, urlencode

from idunno.base.errors import InvalidArgument
from idunno.models.known.credentials import is_credential

PAGE: Final = "page"
"""In place of a request: the user opens the app's page."""
REQUESTS_MAX: Final = 100
UPLOAD_BYTES_MAX: Final = 60 * 10**6
"""It is held in memory, and the sandbox takes little more."""
JSON: Final = "application/json"
_LINE: Final = re.compile(r"(?is)(?:(GET|POST|PUT|PATCH|DELETE|HEAD)\s+)?(/\S*)\s*(.*)")
_HEADER: Final = re.compile(r"""([A-Za-z][A-Za-z0-9-]*): ?(?:"([ !#-~]*)"|'([ -&(-~]*)'|([!-~]+))(?:\s+|$)""")
_KEY: Final = re.compile(r"[\w.-]{16,}")
"""Unlike the values in `max_tokens=1000&keyword=password`."""
_OF_THE_SENDER: Final = ("content-length", "transfer-encoding", "connection")
_FORMS: Final = """write 'GET /path', 'POST /path {"q": "hi"}', 'POST /path name=value file=@photo.jpg', or page"""


@dataclass(frozen=True, slots=True)
class WarmRequest:
    """An HTTP request. Without a target, its body is the input of a model or a declared route."""

    method: str
    target: str  # the path and the query, in ASCII
    headers: dict[str, str]  # by their names in lower case
    body: bytes = b""
    uploads: tuple[Path, ...] = ()  # the files in its body

    def __str__(self) -> str:
        """Without the parts that may have credentials."""
        return f"{self.method} {self.target.partition('?')[0]}" if self.target else "the input"

    def credentials(self) -> list[str]:
        """Those in its headers and its query, without a scheme such as Bearer."""
        query = [field for field in parse_qsl(self.target.partition("?")[2]) if _KEY.fullmatch(field[1])]
        return [
            value.rpartition(" ")[2]
            for name, value in (*self.headers.items(), *query)
            if name in ("authorization", "cookie") or is_credential(name.upper().replace("-", "_"), value)
        ]


def warm_requests(texts: Sequence[str], folder: Path) -> list[WarmRequest]:
    """All but PAGE. `folder`: where the paths of files begin. Raises InvalidArgument."""
    if len(texts) > REQUESTS_MAX or not all(isinstance(text, str) for text in texts):
        raise InvalidArgument(f"--warm takes at most {REQUESTS_MAX} texts: {_FORMS}")
    try:
        return [_request(text.strip(), folder) for text in texts if text != PAGE]
    except InvalidArgument:
        raise
    except (ValueError, RuntimeError) as error:
        raise InvalidArgument(f"a request of --warm cannot be read ({error}): {_FORMS}") from None


def _request(text: str, folder: Path) -> WarmRequest:
    if text.startswith(("{", "[", '"', "@")):
        return _with_body(text, folder)
    if (line := _LINE.fullmatch(text)) is None:
        raise ValueError("it has no method and path")
    method, target, rest = line.groups()
    headers = {}
    while header := _HEADER.match(rest):
        if header[1].lower() in _OF_THE_SENDER:
            raise ValueError(f"idunno sets {header[1]} itself")
        headers[header[1].lower()] = header[2] or header[3] or header[4] or ""
        rest = rest[header.end() :]
    request = _with_body(rest, folder) if rest else WarmRequest("GET", "", {})
    return replace(
        request,
        method=(method or request.method).upper(),
        target=quote(target, safe="/?&=%+:,;@!$'()*[]"),
        headers=request.headers | headers,
    )


def _with_body(text: str, folder: Path) -> WarmRequest:
    if text.startswith(("{", "[", '"')):
        json.loads(text)
        return _post(JSON, text.encode())
    if text.startswith("@"):
        file = _file(text, folder)
        return _post(_type_of(file), _content(file), [file])
    fields = _fields(text)
    if any(value.startswith("@") for _, value in fields):
        return _multipart(fields, folder)
    return _post("application/x-www-form-urlencoded", urlencode(fields).encode())


def _fields(text: str) -> list[tuple[str, str]]:
    words = shlex.shlex(text, posix=True)
    words.whitespace_split, words.commenters, words.escape = True, "", ""  # a path of Windows has backslashes
    fields = []
    for word in words:
        name, equals, value = word.partition("=")
        if not name or not equals:
            raise ValueError("a field is not NAME=VALUE, or its value needs quotes")
        fields.append((name, value))
    return fields


def _multipart(fields: list[tuple[str, str]], folder: Path) -> WarmRequest:
    boundary, body, files = secrets.token_hex(16), b"", []
    for name, value in fields:
        head, content = f'Content-Disposition: form-data; name="{_escaped(name)}"', value.encode()
        if value.startswith("@"):
            path, _, given_type = value.partition(";type=")
            file = _file(path, folder)
            head += f'; filename="{_escaped(file.name)}"\r\nContent-Type: {_escaped(given_type) or _type_of(file)}'
            content = _content(file, len(body))
            files.append(file)
        body += f"--{boundary}\r\n{head}\r\n\r\n".encode() + content + b"\r\n"
    return _post(f"multipart/form-data; boundary={boundary}", body + f"--{boundary}--\r\n".encode(), files)


def _post(content_type: str, body: bytes, uploads: Sequence[Path] = ()) -> WarmRequest:
    return WarmRequest("POST", "", {"content-type": content_type}, body, tuple(uploads))


def _escaped(name: str) -> str:
    return re.sub(r'["\r\n]', lambda found: quote(found[0]), name)


def _file(word: str, folder: Path) -> Path:
    return folder / Path(word.removeprefix("@")).expanduser()


def _type_of(file: Path) -> str:
    """As a browser names it, since apps check that."""
    of_browsers = {".wav": "audio/wav", ".webp": "image/webp", ".flac": "audio/flac"}
    return of_browsers.get(file.suffix.lower()) or mimetypes.guess_type(file.name)[0] or "application/octet-stream"


def _content(file: Path, others_bytes: int = 0) -> bytes:
    if not file.is_file():
        raise InvalidArgument(f"--warm uploads {file}, which is no file: give the path of an example after the @")
    if others_bytes + file.stat().st_size > UPLOAD_BYTES_MAX:
        raise InvalidArgument(f"--warm uploads at most {UPLOAD_BYTES_MAX // 10**6} MB: use a smaller file than {file}")
    return file.read_bytes()
