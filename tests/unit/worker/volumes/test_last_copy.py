"""The holder copies a stopped app's last writes by itself."""

import asyncio
from unittest.mock import AsyncMock, Mock

import pytest

from idunno.worker.volumes import held
from idunno.worker.volumes.held import COPY_S, FIRST_COPY_S, HeldVolume

pytestmark = pytest.mark.virtual_time


async def test_each_stop_brings_one_copy_as_soon_as_its_process_has_exited(monkeypatch):
    writer, copies = AsyncMock(starts=0, running=None, is_loading=False), AsyncMock()
    copies.is_current.return_value = False
    monkeypatch.setattr(held, "Writer", lambda *parts: writer)
    monkeypatch.setattr(held, "Copies", lambda *parts: copies)
    for step in ("_open", "_replace_files", "_report"):
        monkeypatch.setattr(HeldVolume, step, AsyncMock())
    holding = Mock(record=Mock(replacement=None, must_release=False))
    is_stopped, volume = holding.machine.registry.is_stopped, HeldVolume(holding)
    volume._is_open = True

    for stops in (1, 2):
        is_stopped.return_value, writer.starts, writer.running = True, stops, object()
        volume.changed.set()
        await asyncio.sleep(FIRST_COPY_S / 3)
        assert copies.make.await_count == stops - 1
        writer.running = None
        await asyncio.sleep(1)
        assert copies.make.await_count == stops
    await asyncio.sleep(3 * COPY_S)
    assert copies.make.await_count == 2
    await volume.close()
