"""The files that are about to replace those of a volume. All functions raise OSError.

They lie beside the present ones: a folder of subordinate ids can be renamed only within its parent.
"""

from __future__ import annotations

import errno
import hashlib
import os
import shutil
from collections.abc import Iterable
from pathlib import Path
from typing import BinaryIO, Final

from idunno.base.os_errors import exists
from idunno.formats.volume_copies import PIECE_BYTES_MAX, PLACES_FILE
from idunno.sandbox.volumes import owners, packing, places, trees
from idunno.sandbox.volumes.layout import FILES, TRASH

INCOMING: Final = "incoming"
REPLACED: Final = "replaced-"


def unpack(
    source: BinaryIO,
    folder: Path,
    root_id: int | None,
    limit: int,
    reserve_bytes: int,
    present: Iterable[trees.Found] = (),
) -> None:
    """`limit`: the most bytes, as a volume counts them. `present`: its files, also the lent ones,
    whose owners the new ones get. Raises Corrupt too."""
    total = 0

    def count(added: int) -> None:
        nonlocal total
        total += added
        if total > limit:
            raise OSError(errno.EDQUOT, "the files exceed the size limit of the volume")
        if total > PIECE_BYTES_MAX and shutil.disk_usage(folder).free < reserve_bytes:
            raise OSError(
                errno.ENOSPC, f"beside the present files, they leave under {reserve_bytes >> 30} GiB of the disk"
            )

    packing.unpack(source, folder / INCOMING, root_id, count)
    if root_id is not None:
        owners.inherit(folder / INCOMING, present, root_id)
        trees.sync_tree(folder / INCOMING)
    if not os.path.lexists(folder / INCOMING / PLACES_FILE):  # or the next start would count as the first
        places.copy_record(folder / FILES, folder / INCOMING)


def exchange(folder: Path, request: str) -> None:
    """No process may use the volume meanwhile. The first rename decides."""
    (folder / FILES).rename(_replaced(folder, request))
    finish_exchange(folder, request)


def mark_begun(folder: Path, request: str) -> None:
    """For a change of the files in their place, which then counts as an exchange that has begun."""
    _replaced(folder, request).mkdir()
    trees.sync(folder)


def finish_exchange(folder: Path, request: str) -> bool:
    """Returns False if none has begun."""
    if not exists(_replaced(folder, request)):
        return False
    if exists(folder / INCOMING):
        (folder / INCOMING).rename(folder / FILES)
    trees.sync(folder)
    return True


def leftovers(folder: Path) -> list[Path]:
    return [*folder.glob(INCOMING), *folder.glob(f"{REPLACED}*"), *folder.glob(TRASH)]


def _replaced(folder: Path, request: str) -> Path:
    return folder / (REPLACED + hashlib.sha256(request.encode()).hexdigest())
