# A log on a full btrfs, which takes new space for what is written over old.
from __future__ import annotations

import asyncio
import os
import shutil
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

from idunno.base.ids import Index, Term
from idunno.consensus.core.messages import Entry
from idunno.consensus.storage.log import Log
from idunno.node.system.disk import RealDisk, ThreadOffload

pytestmark = pytest.mark.cluster

IMAGE_MB = 400
SEGMENT_BYTES = 2 * 1024 * 1024
ENTRIES = 60
"""They fill two segments."""


@pytest.fixture
def btrfs(tmp_path: Path) -> Iterator[Path]:
    if os.geteuid() != 0 or shutil.which("mkfs.btrfs") is None:
        pytest.skip("this needs root, and mkfs.btrfs of btrfs-progs")
    image, place = tmp_path / "image", tmp_path / "place"
    with image.open("wb") as file:
        file.truncate(IMAGE_MB * 1024 * 1024)
    subprocess.run(["mkfs.btrfs", "--quiet", str(image)], check=True, capture_output=True)
    place.mkdir()
    done = subprocess.run(["mount", "-o", "loop", str(image), str(place)], capture_output=True, text=True, check=False)
    if done.returncode != 0:
        pytest.skip(f"no file system can be mounted here: {done.stderr.strip()}")
    yield place
    subprocess.run(["umount", str(place)], check=True)


def fill(path: Path) -> None:
    """Until not a byte more is taken."""
    content = os.urandom(1024 * 1024)
    with path.open("wb", buffering=0) as file:
        for size in (len(content), 4096):
            try:
                while True:
                    file.write(content[:size])
            except OSError:
                continue


def test_a_log_on_a_full_btrfs_is_still_written(btrfs: Path) -> None:
    offload = ThreadOffload(1, "log")

    async def story() -> None:
        disk = RealDisk(str(btrfs), offload)
        await Log.create(disk, b"first", segment_bytes=SEGMENT_BYTES)
        log = await Log.open(disk, segment_bytes=SEGMENT_BYTES)
        try:
            await log.keep_reserve()
            await asyncio.to_thread(fill, btrfs / "others")
            for index in range(2, 2 + ENTRIES):
                entry = Entry(Term(1), b"x" + os.urandom(50_000))
                log.terms.append(entry.term, len(entry.payload))
                log.stage(Index(index), [entry])
                await log.flush()
            assert log.short
        finally:
            await log.close()
        found = await Log.open(disk, segment_bytes=SEGMENT_BYTES)
        assert found.terms.last == 1 + ENTRIES
        await found.close()

    try:
        asyncio.run(story())
    finally:
        offload.close()
