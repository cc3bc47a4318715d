# Selects and names the members of an archive that are inputs.
#
# Rule 1: system files are skipped. So are text files and tables beside images, with a warning.
# Rule 2: everything else is an input, so an image in an unsupported format gets an error with its
#         name, not a missing output.
from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from functools import lru_cache
from typing import Final, NamedTuple

from idunno.base.errors import InvalidArgument
from idunno.formats.archive_names import wanted
from idunno.formats.detection import GZIP_SUFFIX, kind_of_name
from idunno.models.signature import SPEECH, Signature

_SYSTEM_NAMES: Final = frozenset({"thumbs.db", "ehthumbs.db", "desktop.ini", "icon\r", "@eadir", "$recycle.bin"})
"""Files and folders that Windows, macOS and network disks add, in lower case."""
_SERVER_FOLDERS: Final = frozenset(
    {"~snapshot", "#snapshot", "@recently-snapshot", "#recycle", "@recycle", "lost+found", "system volume information"}
)
"""Where file servers keep snapshots and deleted files, if not behind a dot."""
_SIDECARS: Final = frozenset(
    {"txt", "csv", "tsv", "json", "jsonl", "xml", "html", "htm", "md", "yaml", "yml", "toml", "ini", "log", "db"}
    | {"xmp", "aae", "lnk", "url", "md5", "sha256", "py", "ipynb", "nfo"}
)
"""The extensions of text files, tables and sidecar files that accompany images."""


class Media(NamedTuple):
    """What the inputs in an archive are."""

    name: str
    sidecars: frozenset[str]
    bytes_max: int


IMAGES: Final = Media("images", _SIDECARS, 64 * 1024**2)  # a PNG of 24 Mpx fits
RECORDINGS: Final = Media(
    "recordings",
    _SIDECARS | {"srt", "vtt", "lrc", "cue", "m3u", "m3u8", "pls", "jpg", "jpeg", "png", "pdf", "doc", "docx", "xlsx"},
    1024**3,  # 100 minutes of a CD's audio
)
SHARD: Final = "shard"
"""The kind of a tar archive whose annotations are no rows. Release 0.4.0 counts them, so a job gets
this kind only when no such worker is left."""
_ANNOTATIONS: Final = frozenset(
    {"cls", "cls2", "class", "count", "index", "inx", "idx", "id", "label", "text", "transcript", "caption", "jsn"}
    | {"npy", "npz", "ten", "tb", "pt", "pth", "pyd", "pkl", "pickle", "mp", "msg", "msgpack", "cbor", "gz", "parquet"}
)
"""The extensions of labels and arrays in WebDataset shards, and of the indexes beside them."""
_NAMES_SHOWN: Final = 5
"""How many skipped files a warning names."""


def media_of(signature: Signature | None) -> Media:
    return RECORDINGS if signature is not None and signature.task == SPEECH else IMAGES


def in_shards(media: Media) -> Media:
    return media._replace(sidecars=media.sidecars | _ANNOTATIONS)


def is_input(name: str, media: Media) -> bool:
    return is_user_file(name) and extension(name) not in media.sidecars


def from_zip(name: str, is_utf8: bool) -> str:
    """A zip member's original name. zipfile decodes names that are not marked as UTF-8 as CP437,
    but macOS writes UTF-8 without the mark, and some Windows programs write backslashes."""
    if not is_utf8 and not name.isascii():
        with suppress(UnicodeError):  # then it is what Windows writes
            name = name.encode("cp437").decode()
    return valid(name.replace("\\", "/"))


def from_tar(name: str) -> str:
    """A tar member's name. tarfile keeps bytes that are not UTF-8 as surrogates; old archives have
    them in Latin-1."""
    try:
        name.encode()
    except UnicodeEncodeError:
        name = name.encode("utf-8", "surrogateescape").decode("latin-1")
    return valid(name)


def valid(name: str) -> str:
    """The name as valid Unicode: archives may hold any bytes."""
    return name.encode("utf-8", "replace").decode()


def choose(names: Sequence[str], media: Media = IMAGES) -> tuple[list[int], str]:
    """The positions of the inputs among an archive's files, and a warning about the others.

    Raises InvalidArgument for an archive of only text files and tables.
    """
    files = [place for place, name in enumerate(names) if is_user_file(name)]
    inputs = [place for place in files if extension(names[place]) not in media.sidecars]
    if len(inputs) == len(files):
        return inputs, ""
    chosen = set(inputs)
    others = [names[place] for place in files if place not in chosen]
    named = ", ".join(others[:_NAMES_SHOWN]) + (
        f" and {len(others) - _NAMES_SHOWN} more" if len(others) > _NAMES_SHOWN else ""
    )
    if not inputs:
        hint = ": give a table by itself, or alone in a zip" if media.name == IMAGES.name else ""
        raise InvalidArgument(f"the archive holds no {media.name}, only {named}{hint}")
    return inputs, f"skipped files that are not {media.name}: {named}"


def is_user_file(name: str) -> bool:
    """Whether the user added the file, not their operating system."""
    return wanted(name) and not name.endswith("/") and _SYSTEM_NAMES.isdisjoint(name.lower().split("/"))


def is_hidden_folder(name: str) -> bool:
    return not is_user_file(name) or name.lower() in _SERVER_FOLDERS


def is_listed(path: str) -> bool:
    """Whether listings reach it. They enter no hidden folder but the log of a Hudi table."""
    return _is_entered(path.rpartition("/")[0])


@lru_cache(maxsize=64)  # the files of a folder come in a row
def _is_entered(folder: str) -> bool:
    return not any(is_hidden_folder(name) and name != ".hoodie" for name in folder.split("/"))


def is_table(name: str) -> bool:
    """Whether a file of this name is a whole input."""
    return name.lower().endswith(GZIP_SUFFIX) or kind_of_name(name) not in (None, "image", "zip", "tar", "npz")


def extension(name: str) -> str:
    return name.rpartition("/")[2].rpartition(".")[2].lower()
