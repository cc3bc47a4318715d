# Files with holes: they come back the same, and take no more space than they did.
from __future__ import annotations

import os
import random
from pathlib import Path

import pytest

from idunno.client.files.sparse import STEP_BYTES, data_in, write_sparse


def zeros_and_data(rng: random.Random) -> bytes:
    """Runs of either, which begin and end anywhere."""
    runs = [rng.randrange(0, 4 * STEP_BYTES) for _ in range(8)]
    return b"".join(bytes(length) if number % 2 else rng.randbytes(length) for number, length in enumerate(runs))


@pytest.mark.parametrize("seed", range(20))
@pytest.mark.sampled
def test_what_is_written_with_holes_reads_the_same(tmp_path: Path, seed: int) -> None:
    rng = random.Random(seed)
    pieces = [zeros_and_data(rng) for _ in range(3)]
    with open(tmp_path / "file", "wb") as file:
        offset = 0
        for piece in pieces:
            write_sparse(file.fileno(), offset, piece)
            offset += len(piece)
    assert (tmp_path / "file").read_bytes() == b"".join(pieces)


def test_zeros_take_no_space(tmp_path: Path) -> None:
    with open(tmp_path / "file", "wb") as file:
        write_sparse(file.fileno(), 0, bytes(8 * 1024 * 1024))
        write_sparse(file.fileno(), 8 * 1024 * 1024, b"x" * STEP_BYTES + bytes(2 * STEP_BYTES))
        os.fsync(file.fileno())
    about = (tmp_path / "file").stat()
    assert about.st_size == 8 * 1024 * 1024 + 3 * STEP_BYTES
    assert about.st_blocks * 512 <= 2 * STEP_BYTES


def test_content_without_long_runs_of_zeros_is_one_piece() -> None:
    content = bytearray(os.urandom(5 * STEP_BYTES + 7))
    content[STEP_BYTES : 2 * STEP_BYTES - 1] = bytes(STEP_BYTES - 1)
    content[2 * STEP_BYTES - 1] = 1
    assert list(data_in(memoryview(content))) == [(0, len(content))]
    assert list(data_in(memoryview(b""))) == []
