# Smaller blocks for tests that transfer the same file hundreds of times.
#
# Rule 1: blocks, disk writes, stream items and stream credit shrink by the same factor, so a
#         transfer takes the same steps as one of full size.
# Rule 2: IDUNNO_LONG=1 uses the full sizes.
from __future__ import annotations

import sys
from typing import Final

import pytest

from idunno.coordinator.state_machine.schema.records import BLOCK_BYTES_MAX
from tests.support.seeds import SHARE

FACTOR: Final = 1 if SHARE == 1 else 8
UNIT: Final = BLOCK_BYTES_MAX // 8 // FACTOR
"""An eighth of a block, in tests that use the fixture `small_blocks`."""
_SIZES: Final = (
    *("BLOCK_BYTES_MAX", "WRITE_BYTES", "CROWDED_WRITE_BYTES", "READ_BYTES", "BUFFERED_BYTES_MAX"),
    *("BODY_BYTES_MAX", "STREAM_CREDIT_BYTES", "_GIVE_BACK_BYTES"),
)


def shrink_blocks(monkeypatch: pytest.MonkeyPatch) -> None:
    for name, module in list(sys.modules.items()):
        if name.startswith(("idunno.sdfs.", "idunno.wire.")):
            for size in vars(module).keys() & _SIZES:
                monkeypatch.setattr(module, size, getattr(module, size) // FACTOR)
