"""When the last copy counts as current without a look at the files."""

from contextlib import nullcontext
from unittest.mock import AsyncMock, Mock

import pytest

from idunno.base.errors import NoQuorum
from idunno.models.hosted.volumes import BUSY, CLEAN
from idunno.worker.volumes import copies as module
from idunno.worker.volumes.copies import TRUST_MAX_S, Copies


class Scene:
    """Each job of its helper takes ten seconds."""

    def __init__(self, monkeypatch):
        self.now_s, self.results = 0.0, {"mirror": "digest", "save_mirror": "digest", "is_mapped": False}
        self.writer = AsyncMock(has_rested_since=Mock(return_value=True))
        self.writer.mapped_inodes.return_value, self.writer.kills.exist.return_value = [], False
        self.store = AsyncMock(return_value=None)
        monkeypatch.setattr(module, "time", Mock(monotonic=lambda: self.now_s))
        monkeypatch.setattr(module, "helper_for", lambda folder: nullcontext(Mock(call=self._call)))
        monkeypatch.setattr(Copies, "_store", self.store)
        self.copies = Copies(Mock(), self.writer)

    async def copy(self, consistency=CLEAN):
        await self.copies.make(lambda: nullcontext(consistency))

    async def _call(self, job, *arguments, **options):
        self.now_s += 10
        return self.results.get(job)


@pytest.fixture
def scene(monkeypatch):
    return Scene(monkeypatch)


async def test_files_at_rest_are_compared_again_within_the_hour(scene):
    assert not await scene.copies.is_current()
    await scene.copy()
    assert await scene.copies.is_current()
    scene.writer.has_rested_since.assert_called_with(0.0)
    scene.now_s += TRUST_MAX_S
    assert not await scene.copies.is_current()


async def test_a_change_or_a_new_mapping_needs_a_copy(scene):
    await scene.copy()
    scene.writer.has_rested_since.return_value = False
    assert not await scene.copies.is_current()
    scene.writer.has_rested_since.return_value, scene.writer.mapped_inodes.return_value = True, [7]
    assert not await scene.copies.is_current()


async def test_a_mapped_file_is_never_at_rest(scene):
    scene.results["is_mapped"] = True
    await scene.copy()
    assert not await scene.copies.is_current()


async def test_a_copy_during_a_request_is_repeated(scene):
    await scene.copy(BUSY)
    assert not await scene.copies.is_current()


async def test_a_failed_copy_is_repeated(scene):
    await scene.copy()
    scene.results["mirror"], scene.store.side_effect = "changed", NoQuorum("cut off")
    with pytest.raises(NoQuorum):
        await scene.copy()
    assert not await scene.copies.is_current()
