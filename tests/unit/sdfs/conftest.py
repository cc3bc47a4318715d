from __future__ import annotations

import pytest

from idunno.sdfs.leader import early_purge, repair
from tests.unit.sdfs.scaled import shrink_blocks


@pytest.fixture
def small_blocks(monkeypatch: pytest.MonkeyPatch) -> None:
    shrink_blocks(monkeypatch)


@pytest.fixture
def hours(monkeypatch: pytest.MonkeyPatch) -> None:
    """For tests in which hours pass: the leader checks copies and free space less often."""
    monkeypatch.setattr(repair, "TICK_S", 30.0)
    monkeypatch.setattr(early_purge, "LOOK_S", 30.0)
