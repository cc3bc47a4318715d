# A program whose node stands still: it goes on at another one as soon as the cluster knows.
from __future__ import annotations

import asyncio

import pytest
from msgspec.structs import replace

from idunno.client.connection import session, watch
from idunno.client.connection.locate import Endpoint
from idunno.coordinator.api import MEMBERS, Member
from idunno.sdfs.core.api import LIST, List
from idunno.wire.loopback import LocalCaller, LocalLink
from tests.support import fake_cluster
from tests.support.fake_cluster import FakeCluster


@pytest.fixture
def quick(monkeypatch: pytest.MonkeyPatch) -> pytest.MonkeyPatch:
    """A client that looks often, and waits long where it has to."""
    monkeypatch.setattr(watch, "CHECK_S", 0.02)
    monkeypatch.setattr(watch, "RESPONSE_S", 0.02)
    monkeypatch.setattr(session, "ATTEMPT_S", 30.0)
    return monkeypatch


def all_are(state: str) -> list[Member]:
    return [replace(member, state=state) for member in fake_cluster.MEMBERS]


def freeze(link: session.Link) -> None:
    assert isinstance(link, LocalCaller)
    assert isinstance(link._link, LocalLink)
    assert link._link.far is not None
    link._link.far.send = lambda *frame: None  # type: ignore[method-assign]


async def test_a_request_goes_on_elsewhere_when_its_node_is_called_failed(quick: pytest.MonkeyPatch) -> None:
    quick.setattr(fake_cluster, "MEMBERS", all_are("suspicious"))

    fake, asked_often = FakeCluster(2), asyncio.Event()
    fake.world.after = lambda _: asked_often.set() if len(fake.world.asked(MEMBERS.name)) == 3 else None
    async with await fake.connect() as cluster:
        (link,) = cluster.session._links.values()
        freeze(link)
        asking = asyncio.create_task(cluster.session.call(LIST, List(), timeout_s=60))
        await asked_often.wait()
        assert not asking.done(), "silence alone is no verdict"
        quick.setattr(fake_cluster, "MEMBERS", all_are("failed"))
        async with asyncio.timeout(5):
            assert (await asking).files == []
        assert link.closed


async def test_a_slow_node_is_kept_and_nobody_else_is_asked_about_it(quick: pytest.MonkeyPatch) -> None:
    quick.setattr(watch, "RESPONSE_S", 5.0)

    fake = FakeCluster(2)

    async def slow(method: str) -> None:
        if method == LIST.name:
            await asyncio.sleep(0.3)

    fake.world.hold = slow
    async with await fake.connect() as cluster:
        assert await cluster.ls() == []
    assert fake.world.asked(MEMBERS.name) == []
    assert len(fake.dialled) == 1


async def test_an_endpoint_where_nobody_greets_does_not_keep_the_next_one_waiting(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(session, "NEXT_ENDPOINT_S", 0.02)

    fake = FakeCluster(3)
    dial, given_up = fake.dial(), list[str]()

    async def silent_at_first(endpoint: Endpoint, timeout_s: float) -> session.Link:
        if fake.dialled:
            return await dial(endpoint, timeout_s)
        fake.dialled.append(endpoint.label)
        try:
            await asyncio.sleep(timeout_s)
        except asyncio.CancelledError:
            given_up.append(endpoint.label)
            raise
        raise AssertionError("it was waited for")

    monkeypatch.setattr(fake, "dial", lambda: silent_at_first)
    async with asyncio.timeout(1), await fake.connect() as cluster:
        assert await cluster.ls() == []
    assert given_up == fake.dialled[:1]
    assert len(fake.dialled) == 2
