"""A deploy whose upload or whose worker is behind a slow link."""

import asyncio
from unittest.mock import AsyncMock

import pytest

from idunno.client.deploy import setup_progress
from idunno.client.deploy.setup_progress import reporting_setup
from idunno.scheduler.api.calls import ModelWorker
from idunno.scheduler.api.setup import SETUP, Setup
from tests.support.fake_cluster import FakeCluster, model

HALF_READY = model("digits", "undeployed", workers=[ModelWorker("n1", "ready"), ModelWorker("n2", "assigned")])


async def told_within(seconds, steps, monkeypatch):
    fake, told = FakeCluster(), []
    fake.world.models["digits"] = HALF_READY
    async with await fake.connect(None) as cluster:
        call = cluster.session.call

        async def with_steps(method, request, **options):
            return Setup(steps) if method is SETUP else await call(method, request, **options)

        monkeypatch.setattr(cluster.session, "call", with_steps)
        async with reporting_setup(
            cluster, HALF_READY, cluster._deadline(), told.append, told.append, (), shows_log=False
        ):
            await asyncio.sleep(seconds)
    return told


@pytest.mark.parametrize(
    ("seconds", "steps", "expected"),
    [
        (9, {}, []),
        (11, {}, ["waiting for n2 to set up version 1"]),
        (40, {}, ["waiting for n2 to set up version 1"]),
        (9, {"n1": "fetching", "n2": "fetching"}, ["n1: fetching"]),
        (40, {"n1": "fetching", "n2": "fetching"}, ["n1: fetching", "n2: fetching"]),
    ],
)
async def test_a_quiet_deploy_names_its_workers_once(seconds, steps, expected, monkeypatch):
    assert await told_within(seconds, steps, monkeypatch) == expected


@pytest.mark.parametrize("steps", [{}, {"n2": "unpacking the image"}])
async def test_only_a_long_wait_is_called_a_stall_and_only_once(steps, monkeypatch):
    monkeypatch.setattr(setup_progress, "STALL_S", 30)
    assert len(await told_within(25, steps, monkeypatch)) == 1
    first, stall = await told_within(55, steps, monkeypatch)
    assert first in stall


@pytest.mark.real_time
@pytest.mark.parametrize(("given_s", "expected_s"), [(None, 3_600), (100, 100)])
async def test_the_upload_has_the_time_of_a_transfer_unless_one_is_given(tmp_path, monkeypatch, given_s, expected_s):
    (path := tmp_path / "digits.onnx").write_bytes(b"not looked at here")
    fake = FakeCluster()
    fake.world.model_story = [model("digits")]
    async with await fake.connect(given_s) as cluster:
        monkeypatch.setattr(cluster.file_client, "put", put := AsyncMock(wraps=cluster.file_client.put))
        await cluster.deploy("digits", path)
    assert put.call_args.kwargs["timeout_s"] == pytest.approx(expected_s, abs=30)
