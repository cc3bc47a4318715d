# Which keys the node gives its gateway, and as whom it serves the gateway's connections.
from __future__ import annotations

import os
from contextlib import nullcontext
from types import SimpleNamespace

import msgspec
import pytest

from idunno.base.errors import PermissionDenied, Unauthenticated
from idunno.coordinator.state_machine.schema import commands as c
from idunno.features.accuracy import api as accuracy
from idunno.features.dashboard.api import LINK
from idunno.gateway.access.core.keys import Key
from idunno.gateway.control.messages import Connect, KeyUsed, ValidKeys
from idunno.node.gateway.user_calls import UserCalls
from idunno.scheduler.api import calls
from idunno.sdfs.core import api as files
from idunno.wire.calls import Actor, Role
from idunno.wire.http_keys import ACTIONS
from idunno.wire.local_user import local_actor
from tests.support.state_machine import ADMIN, N1, World, key, user
from tests.unit.rpcs import public_methods


class Node:
    def __init__(self) -> None:
        self.world = World.newest()
        for name, role, at in (("shop", "user", 60), ("rita", "reader", 61)):
            added = c.AddKey(key(f"k-{name}", name, bytes([at]) * 32, requests_per_s=9), user(name, role, at))
            self.world.do(added, ADMIN)
        self.peers = []
        self.user_calls = UserCalls(N1, SimpleNamespace(machine=self.world.machine, now_ms=lambda: 0), self._serve)

    async def _serve(self, connection, identify) -> None:
        self.peers.append(identify())


def test_the_gateway_is_told_the_valid_keys_with_the_roles_of_their_users() -> None:
    node = Node()
    first = Key("k-shop", bytes([60]) * 32, "shop", "user", 9)
    assert node.user_calls.valid_keys() == ValidKeys([first, Key("k-rita", bytes([61]) * 32, "rita", "reader", 9)])
    node.world.do(c.RevokeUser("rita"), ADMIN, "r1")
    assert node.user_calls.valid_keys() == ValidKeys([first])
    node.world.do(c.RevokeToken("k-shop"), ADMIN)
    assert node.user_calls.valid_keys() == ValidKeys([])


async def test_a_connection_is_served_with_the_role_that_the_roster_gives_its_user() -> None:
    node, own = Node(), local_actor(os.getuid())
    for name in ("shop", own.name):
        await node.user_calls.serve(None, Connect(name))
    assert [peer.actor for peer in node.peers] == [Actor("shop", Role.USER), own]


@pytest.mark.parametrize("name", ["nobody", "somebody-else@local"])
async def test_an_unknown_user_is_refused(name: str) -> None:
    with pytest.raises(Unauthenticated):
        await Node().user_calls.serve(None, Connect(name))


async def test_ordinary_key_acts_as_its_user_and_is_named() -> None:
    node = Node()
    await node.user_calls.serve(None, Connect("shop", "k-shop", "feedback"))
    assert node.peers[0].actor == Actor("shop", Role.USER, "k-shop")


INPUT = ".idunno/jobs/j/input"


@pytest.mark.parametrize(
    ("method", "fields", "passes_with"),
    [
        (calls.SUBMIT, {"job": "j", "model": "churn", "input_name": INPUT}, [""]),
        (calls.SUBMIT, {"job": "j", "model": "other", "input_name": INPUT}, []),
        (calls.SUBMIT, {"job": "j", "model": "churn", "input_name": "customers.csv"}, []),
        (files.PUT_SMALL, {"name": INPUT}, [""]),
        (files.PUT_SMALL, {"name": ".idunno/models/churn/1/model.py"}, []),
        (files.STAT, {"name": "customers.csv"}, []),
        (files.STAT, {"name": ".idunno/accuracy/churn/state"}, []),
        (accuracy.SCORE, {"model": "app:churn"}, ["feedback"]),
        (accuracy.SEGMENT, {"model": "other"}, []),
        (accuracy.ACCURACY, {"model": "churn"}, ["metrics"]),
        *((method, {"model": "churn"}, []) for method in (accuracy.TRACK, calls.DEPLOY, calls.MODELS, LINK)),
    ],
)
async def test_limited_key_makes_only_the_calls_of_its_actions(method, fields, passes_with) -> None:
    node = Node()
    node.world.do(c.AddKey(key("k", "boss", allow=ACTIONS, models=("churn",)), user("boss", "admin", 62)), ADMIN)
    for grant in ("", *ACTIONS):
        await node.user_calls.serve(None, Connect("boss", "k", grant))
        with nullcontext() if grant in passes_with else pytest.raises(PermissionDenied):
            node.peers[-1].gate(method, SimpleNamespace(**fields))
    assert node.peers[0].actor == Actor("boss@k", Role.USER, "k")


OPEN_TO_LIMITED_KEYS = """
accuracy.metrics accuracy.score accuracy.segment accuracy.segments application.ls batch.add-file batch.cancel
batch.create batch.delete-file batch.get batch.get-file batch.ls batch.ls-files block.read block.write file.abort
file.begin file.commit file.delete file.put-small file.stat job.get job.ls job.outputs job.pipeline job.submit
job.submit-request job.submit-request-with-options job.submit-with-options model.accuracy model.get
"""


async def test_every_other_call_is_closed_to_a_limited_key() -> None:
    node = Node()
    node.world.do(c.AddKey(key("k", "boss", allow=ACTIONS, models=("*",)), user("boss", "admin", 62)), ADMIN)
    closed = [method for method in public_methods() if method.name not in OPEN_TO_LIMITED_KEYS.split()]
    assert {"config.get", "config.set", "owner.departure"} <= {method.name for method in closed}
    for grant in ("", *ACTIONS):
        await node.user_calls.serve(None, Connect("boss", "k", grant))
        for method in closed:
            with pytest.raises(PermissionDenied):
                node.peers[-1].gate(method, SimpleNamespace(model="churn"))


async def test_key_expires_by_cluster_time() -> None:
    node = Node()
    expires_ms = node.world.machine.now_ms + 5000
    record = msgspec.structs.replace(key("k", "shop", allow=("jobs",), models=("*",)), expires_ms=expires_ms)
    node.world.do(c.AddKey(record, user("shop")), ADMIN)
    assert node.user_calls.valid_keys().keys[-1].left_s == pytest.approx(5, abs=0.1)
    await node.user_calls.serve(None, Connect("shop", "k"))
    assert not node.user_calls.is_misjudged(KeyUsed("k", has_expired=False))
    node.world.machine.advance_time(expires_ms)
    assert node.user_calls.is_misjudged(KeyUsed("k", has_expired=False))
    with pytest.raises(Unauthenticated, match="has expired"):
        node.peers[0].gate(calls.GET_JOB, calls.GetJob("j"))
