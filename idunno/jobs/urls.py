"""The URLs of datasets: `s3://bucket/key`, `file:///path` and `sdfs:name`.

Paths are literal, as in AWS's tools: %, ? and # are part of a name. No error quotes a URL's
authority, which may hold a secret.
"""

from __future__ import annotations

import posixpath
import re
from typing import Final

from idunno.base.errors import InvalidArgument

SDFS: Final = "sdfs:"
S3: Final = "s3://"
FILE: Final = "file://"
URL_CHARACTERS_MAX: Final = 4096

_SCHEME: Final = re.compile(r"(?ai)(?P<sdfs>sdfs:/{0,3}|idunno:///?)|(?P<s3>s3a?://)|file://")
_BUCKET: Final = re.compile(r"[A-Za-z0-9][A-Za-z0-9._-]{0,254}")
_LOGIN: Final = re.compile(r"[^/]*[:@]")
_NOT_TEXT: Final = re.compile(r"[\x00-\x1f\x7f-\x9f\ud800-\udfff]")


def canonical(url: str) -> str:
    """Keeps a final slash. Raises InvalidArgument."""
    scheme = _SCHEME.match(url)
    if scheme is None:
        raise InvalidArgument("nodes cannot reach this path: write sdfs:NAME, s3://BUCKET/KEY or file:///PATH")
    path = url[scheme.end() :]
    if scheme["sdfs"]:
        root = SDFS
        if scheme[0].endswith("://") and _LOGIN.match(path):
            raise InvalidArgument("a URL of the cluster's store has no host or credentials: write sdfs:NAME")
    elif scheme["s3"]:
        bucket, _, path = path.partition("/")
        root = f"{S3}{bucket}/"
        if not _BUCKET.fullmatch(bucket):
            raise InvalidArgument(
                "an S3 URL is s3://BUCKET/KEY: set credentials and AWS_ENDPOINT_URL in the nodes' environment"
            )
    elif path.startswith("/"):
        root, path = f"{FILE}/", path[1:]
    else:
        raise InvalidArgument("a file URL has an absolute path and no host: write file:///PATH, with three slashes")
    if path:
        join(root, path.removesuffix("/"))
    return root + path


def as_folder(url: str) -> str:
    """The canonical URL of the folder that `url` names. Raises InvalidArgument."""
    return _with_slash(canonical(url))


def join(folder: str, name: str) -> str:
    """Raises InvalidArgument unless the untrusted `name` stays inside the folder."""
    if len(folder) + len(name) > URL_CHARACTERS_MAX:
        raise InvalidArgument(f"a URL has at most {URL_CHARACTERS_MAX} characters: shorten {name[:80]!r}")
    if _NOT_TEXT.search(name):
        raise InvalidArgument(f"{name[:200]!r} has a control character, or is not UTF-8: use another name")
    segments = name.split("/")
    if not {"", ".", ".."}.isdisjoint(segments):
        raise InvalidArgument(f"{(folder + name)[:200]!r} has an empty part, `.` or `..`: use a plain path")
    if ".idunno" in segments:
        raise InvalidArgument(f"{name[:200]!r} is reserved for the system: use a name outside .idunno/")
    return folder + name


def resolve(folder: str, path: str) -> str:
    """The canonical URL of a URL, an absolute path, or a path relative to the folder. It may be
    outside the folder. Raises InvalidArgument."""
    if absolute := re.fullmatch(r"(?:file:)?(/[^/].*)", path):  # Spark writes one slash
        return canonical(FILE + absolute[1])
    if _SCHEME.match(path) or "://" in path:
        return canonical(path)
    path = posixpath.normpath(path)
    while path.startswith("../") and split(folder)[1]:
        folder, path = split(folder)[0], path.removeprefix("../")
    return join(folder, path)


def is_dataset_output(value: object) -> bool:
    return isinstance(value, str) and value.startswith((SDFS, S3, FILE)) and value.endswith("/")


def split(url: str) -> tuple[str, str]:
    """The folder and the name in it, which is "" for a root. A final slash is ignored."""
    url = _with_slash(url)
    root = SDFS if url.startswith(SDFS) else "/".join(url.split("/")[:3]) + "/"
    parent, slash, name = url[len(root) : -1].rpartition("/")
    return root + parent + slash, name


def contains(outer: str, inner: str) -> bool:
    """By whole segments, and also if they are equal. Final slashes are ignored."""
    return _with_slash(inner).startswith(_with_slash(outer))


def _with_slash(url: str) -> str:
    if url == FILE:  # the root, without its final slash
        return f"{FILE}/"
    return url if url == SDFS or url.endswith("/") else f"{url}/"
