# One repository in the user's cache of the hub, whose layout huggingface_hub documents.
#
# Rule 1: files are selected from a commit's whole listing, also offline. What another program has
#         left in the cache may lack a file that changes the answers, such as modules.json.
from __future__ import annotations

import os
import shutil
from contextlib import suppress
from pathlib import Path
from typing import Final
from urllib.parse import quote

import msgspec
from huggingface_hub import constants, errors, get_cached_repo_tree

from idunno.client.hub.sources import COMMIT

LISTINGS: Final = "idunno"
"""Beside blobs/ and snapshots/, so that the listings are copied and deleted with them."""


class Listing(msgspec.Struct, frozen=True):
    commit: str
    sizes: dict[str, int]
    task: str = ""


class Cache:
    def __init__(self, repository: str) -> None:
        self._repository = repository
        self.folder = Path(constants.HF_HUB_CACHE, f"models--{repository.replace('/', '--')}")

    def snapshot(self, commit: str) -> Path:
        return self.folder / "snapshots" / commit

    def listing(self, revision: str) -> Listing | None:
        """As `remember` has stored it."""
        with suppress(OSError, msgspec.MsgspecError):  # then the hub is asked
            listing = msgspec.json.decode(self._path_of(revision).read_bytes(), type=Listing)
            return listing if COMMIT.fullmatch(listing.commit) else None
        return None

    def remember(self, revision: str, listing: Listing) -> None:
        """Raises OSError."""
        for name in {revision, listing.commit}:
            if self.listing(name) != listing:
                path = self._path_of(name)
                path.parent.mkdir(parents=True, exist_ok=True)
                new = path.with_name(f"{os.getpid()}.new")
                new.write_bytes(msgspec.json.encode(listing))
                new.replace(path)

    def commit_of(self, revision: str) -> str:
        """As another program has downloaded it; "" if none has."""
        with suppress(OSError, ValueError):
            revision = (self.folder / "refs" / revision).read_text().strip()
        return revision if COMMIT.fullmatch(revision) and self.snapshot(revision).is_dir() else ""

    def tree(self, commit: str) -> Listing | None:
        """The listing that `hf download` has left."""
        try:
            files = get_cached_repo_tree(self._repository, revision=commit)
        except errors.CachedRepoTreeNotFoundError:
            return None
        return Listing(commit, {file.path: file.size for file in files})

    def free_bytes(self) -> int:
        return shutil.disk_usage(next(path for path in (self.folder, *self.folder.parents) if path.exists())).free

    def _path_of(self, revision: str) -> Path:
        return self.folder / LISTINGS / f"{quote(revision, safe='')}.json"
