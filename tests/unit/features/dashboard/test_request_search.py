"""The search of requests."""

from types import SimpleNamespace

import pytest

from idunno.base.errors import InvalidArgument, Unavailable
from idunno.features.dashboard.core.request_filter import filter_of
from idunno.features.dashboard.core.request_search import FIND_REQUESTS, FOUND_MAX
from idunno.features.dashboard.service import request_search
from idunno.gateway.inference.core.history import History
from idunno.wire.calls import Actor, Role
from tests.support.fake_cluster import node_context
from tests.support.state_machine import World


def history_of(*requests):
    """Its oldest requests are these, and 500 successes follow."""
    history = History(lambda: 0.0, lambda: 0.0, 1)
    for model, client, status in [*requests, *[("page", "ben", 200)] * 500]:
        at = history.next_number()
        entry = (at, model, 1, client, status, "", 1, at, at, None, at, at, at, ("GET", b"/orders/ann"))
        (history.failed if status >= 500 else history.succeeded).append(entry)
    return history


@pytest.fixture
def world():
    return World.newest()


@pytest.fixture
def search(monkeypatch, world):
    history = history_of(("shop", "ana", 500), ("shop", "ben", 502), ("shop", "ana", 404), ("page", "ana", 500))
    handlers = {}

    async def requests(**options):
        return history.last("new", **options)

    def peer(node):
        async def call(method, request, *, timeout_s):
            if node == "new":
                return await handlers[method.name](SimpleNamespace(request=request))
            raise Unavailable()

        return SimpleNamespace(call=call)

    members = [SimpleNamespace(id=name, name=name, state="active") for name in ("new", "silent")]
    monkeypatch.setattr(request_search, "active", lambda members: {one.id: one for one in members})
    server = SimpleNamespace(register=lambda method, handler: handlers.update({method.name: handler}))
    node = node_context(machine=world.machine, server=server, peers=SimpleNamespace(to=peer))
    request_search.RequestSearch(node, SimpleNamespace(requests=requests), members=lambda: members)
    return lambda model, status, name="root", role=Role.ADMIN: handlers[FIND_REQUESTS.name](
        SimpleNamespace(request=filter_of(model, status), actor=Actor(name, role))
    )


async def test_it_reaches_behind_many_others_and_says_what_it_lacks(search):
    found = await search("shop", "5xx")
    assert ([row.status for row in found.requests], found.has_more) == ([502, 500], False)
    assert set(found.lacks) == {"silent"}
    assert [row.client for row in (await search("", "404")).requests] == ["ana"]
    many = await search("page", "")
    assert (len(many.requests), many.has_more, {row.node for row in many.requests}) == (FOUND_MAX, True, {"new"})


async def test_a_user_finds_only_their_own_and_a_reader_no_path(search):
    assert [row.client for row in (await search("", "", "ana", Role.USER)).requests] == ["ana"] * 3
    assert {row.path for row in (await search("shop", "", "rita", Role.READER)).requests} == {""}


async def test_an_owner_finds_the_callers_of_their_app_but_no_path(search, world):
    world.deployed("shop")
    found = (await search("", "5xx", "alice", Role.USER)).requests
    assert [(row.model, row.client, row.path) for row in found] == [("shop", "ben", ""), ("shop", "ana", "")]
    assert not (await search("shop", "", "bob", Role.USER)).requests


async def test_an_owner_finds_no_request_to_an_earlier_app_of_that_name(search, world):
    world.now_ms = int(1000 * (await search("shop", "")).requests[0].at) + 1
    world.deployed("shop")
    assert not (await search("shop", "", "alice", Role.USER)).requests


@pytest.mark.parametrize("status", ["5", "5x0", "600", "failed"])
def test_another_status_is_refused(status):
    with pytest.raises(InvalidArgument):
        filter_of("", status)
