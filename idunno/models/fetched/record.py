"""How a version records its fetched files: as private archives, and a private index of them."""

from __future__ import annotations

from typing import Annotated, Final

import msgspec

from idunno.models.findings import Refusal
from idunno.models.images.paths import layer_path

FETCHED_FOLDER: Final = ".idunno-fetched/"
INDEX_PATH: Final = f"{FETCHED_FOLDER}index.json"
FETCHED_BYTES_MAX: Final = 30 * 10**9
"""The ids of their blocks must fit into one log entry, as those of an image must."""
FETCHED_FILES_MAX: Final = 100_000
"""With folders and links. All of NLTK's data has about half as many."""
ARCHIVES_MAX: Final = 8
PROJECT: Final = "idunno-model"
"""The project's folder in the sandbox, where paths begin at the home: `control.WORKING_FOLDER`."""

_Digest = Annotated[str, msgspec.Meta(pattern=r"\A[0-9a-f]{64}\Z")]


class Index(msgspec.Struct, frozen=True, omit_defaults=True):
    """What clients know of a version's fetched files. Workers need only the archives."""

    is_container: bool
    archives: Annotated[tuple[_Digest, ...], msgspec.Meta(max_length=ARCHIVES_MAX)] = ()  # the SHA-256 of each
    files: dict[str, int] = {}  # the bytes of each file, and 0 for a link
    places: dict[str, str] = {}  # the settings that decide where the project looks for them
    downloads: tuple[str, ...] = ()  # a hash of each download call in the source
    only: tuple[str, ...] = ()  # the models of `--fetch-only`, which narrow those calls
    warm: str = ""  # a hash of the warm requests, which may have credentials
    # If the app has written files of its own: a hash of each variable, and of each file and folder
    # at the project's top, from which it may have made them.
    inputs: dict[str, str] = {}

    def __post_init__(self) -> None:
        if self.archives and not self.files:  # any user's deploy keeps an index without files
            raise ValueError("it has archives, but lists no files")

    @property
    def size(self) -> int:
        return sum(self.files.values())

    def path_of(self, digest: str) -> str:
        """Of an archive, among the files of the version."""
        return layer_path(digest) if self.is_container else archive_path(digest)


def archive_path(digest: str) -> str:
    """For the sandbox."""
    return f"{FETCHED_FOLDER}{digest}.tar"


def index_in(content: bytes) -> Index:
    """Raises InvalidArgument."""
    try:
        return msgspec.json.decode(content, type=Index)
    except (msgspec.MsgspecError, UnicodeDecodeError, RecursionError) as error:
        raise Refusal.without_fetch(
            f"the index of the fetched files is damaged ({error}): deploy with `--fetch`"
        ) from None
