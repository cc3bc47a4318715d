"""A volume claims a process or set once, and takes its files back only after its end."""

import asyncio
from contextlib import asynccontextmanager
from types import SimpleNamespace
from unittest.mock import AsyncMock

import pytest

from idunno.base.errors import DiskFailed
from idunno.sandbox.kept.loans import Loan
from idunno.worker.volumes import loans as module
from tests.unit.worker.discarded.site import DATABASE, Site


class Volume:
    """Its folder, and the helper's side of the loans."""

    def __init__(self):
        self.loan, self.calls, self.is_whole = None, [], True

    @asynccontextmanager
    async def on_site(self):
        async with Site() as site:
            yield site, module.Loans(self, site.sets)

    async def call(self, job, *arguments):
        self.calls.append(job)
        if job != "end_loan":
            self.loan = Loan(arguments[0])
        elif self.is_whole:
            self.loan = None
        return self.is_whole


@pytest.fixture
def volume(tmp_path, monkeypatch):
    volume = Volume()

    @asynccontextmanager
    async def helper_for(path):
        yield volume

    monkeypatch.setattr(module, "helper_for", helper_for)
    monkeypatch.setattr(module, "on_disk", AsyncMock(side_effect=lambda work: work()))
    monkeypatch.setattr(module, "Loan", SimpleNamespace(of=lambda path: volume.loan))
    (tmp_path / module.LOAN).touch()
    volume.path, volume.files = tmp_path, tmp_path / "files"
    volume.files.mkdir()
    return volume


async def test_a_running_process_is_claimed_once_and_keeps_its_files_until_its_end(volume):
    async with volume.on_site() as (site, loans):
        process = site.start()
        claims = await asyncio.gather(*(loans.take_over("first", (), keeps=True) for _ in range(2)))
        assert claims == [process, None]
        ending = asyncio.create_task(loans.end())
        await asyncio.sleep(10)
        assert volume.calls == ["begin_takeover"]
        await site.end(process)
        await ending
        await site.sets.settle("m", 1)
        assert volume.loan is None
        assert not site.sets.records["first"].lent_by
        assert await loans.take_over("first", (), keeps=True) is None


async def test_a_claim_during_the_inspection_is_not_lost_and_nothing_is_offered_again(volume):
    async with volume.on_site() as (site, loans):
        process = site.start()
        process.folder.written = DATABASE
        await site.end(process)
        await asyncio.sleep(0)
        await loans.take_over("first", (), keeps=True)
        await process.is_inspected.wait()
        record = site.sets.records["first"]
        assert record.lent_by
        assert (record.awaits_volume, record.has_data) == (False, False)


async def test_a_takeover_waits_for_the_loan_of_another_process(volume):
    async with volume.on_site() as (site, loans):
        site.start()
        volume.loan = Loan("other")
        assert await loans.take_over("first", (), keeps=True) is None
        await loans.end()
        assert await loans.take_over("first", (), keeps=True)


async def test_a_volume_whose_lent_files_are_gone_counts_as_missing(volume):
    async with volume.on_site() as (_, loans):
        volume.loan, volume.is_whole = Loan("gone"), False
        with pytest.raises(DiskFailed):
            await loans.end()
        assert not volume.files.exists()
