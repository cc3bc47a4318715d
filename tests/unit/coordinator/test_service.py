"""Tokens, users and joining, from any node, with real certificates."""

from __future__ import annotations

import asyncio
from typing import Any

import msgspec
import pytest

from idunno.base.errors import (
    Conflict,
    InvalidArgument,
    NoQuorum,
    NotLeader,
    NotReady,
    PermissionDenied,
    Unauthenticated,
)
from idunno.base.ids import NodeId
from idunno.base.times import iso_time
from idunno.coordinator import api
from idunno.coordinator.service import CoordinatorService
from idunno.coordinator.state_machine.schema.commands import RaiseVersion
from idunno.wire import certificates
from idunno.wire.calls import Actor, Empty, Peer, Role
from idunno.wire.http_keys import hash_key
from idunno.wire.tokens import make_token, parse_token
from tests.support.state_machine import ADMIN, ALICE, HOUR_MS, N1, N2, N3
from tests.unit.coordinator.fakes import FakeCall, FakeCluster

CA_PEM, CA_KEY_PEM = certificates.make_ca()
NOBODY = Actor("", Role.ANYONE)
KEY_PEM, CSR_PEM = certificates.make_key_and_csr("whatever it says")


def cluster(ca_key: bytes | None = CA_KEY_PEM) -> FakeCluster:
    made = FakeCluster()
    made.begin([N1, N2, N3])
    for node in made.nodes.values():
        CoordinatorService(node.coordinator, node, ca_pem=CA_PEM, ca_key_pem=lambda: ca_key, version="0.1.0")
    made.lead(N1)
    return made


async def new_token(world: FakeCluster, role: str, ttl_s: int = 60, at: NodeId = N2) -> api.NewTokenResponse:
    return await world.nodes[at].ask(api.TOKEN_NEW, api.NewToken(role, ttl_s, "r1"), ADMIN)


def joining(token: str, i: int = 4, name: str = "n4") -> api.Enroll:
    return api.Enroll(token, CSR_PEM, name, NodeId(f"{i:016x}"), f"127.0.0.1:{7400 + i}", 2, "z", "0.1.0")


async def test_hello_shows_the_ca() -> None:
    answer = await cluster().nodes[N3].ask(api.HELLO, api.Hello(), NOBODY)
    assert answer == api.HelloResponse("c" * 32, CA_PEM, "0.1.0")


async def test_a_majority_says_who_is_a_member_and_without_one_nobody_does() -> None:
    world = cluster()
    token = await new_token(world, "node")
    joined = await world.nodes[N3].ask(api.ENROLL, joining(token.token), NOBODY)
    certificate = certificates.fingerprint(joined.certificate_pem)

    async def is_member(fingerprint: bytes) -> bool | None:
        return (await world.nodes[N2].ask(api.HELLO, api.Hello(fingerprint), NOBODY)).is_member

    assert (await is_member(certificate), await is_member(bytes(32)), await is_member(b"")) == (True, False, None)
    world.lead(None)
    assert (await is_member(certificate), await is_member(bytes(32))) == (None, None)


async def test_a_node_joins_through_any_member() -> None:
    world = cluster()
    token = await new_token(world, "node")
    answer = await world.nodes[N3].ask(api.ENROLL, joining(token.token), NOBODY)
    assert (answer.role, answer.name, answer.cluster, answer.cluster_key) == ("node", "n4", "c" * 32, b"k" * 32)
    assert [member.name for member in answer.members] == ["n1", "n2", "n3", "n4"]
    peer = world.nodes[N1].driver.machine.roster.peer(certificates.fingerprint(answer.certificate_pem))
    assert peer is not None
    assert peer.node == f"{4:016x}"
    again = await world.nodes[N2].ask(api.ENROLL, joining(token.token), NOBODY)
    assert again == answer


async def test_a_token_holds_at_a_leader_that_has_not_applied_it_yet() -> None:
    world = cluster()
    token = await new_token(world, "node")
    world.lead(N3)
    assert world.nodes[N3].driver.machine.roster.token(token.id) is None
    answer = await world.nodes[N2].ask(api.ENROLL, joining(token.token), NOBODY)
    assert answer.name == "n4"


async def test_a_revoked_token_does_not_hold_at_a_leader_that_has_not_applied_the_revocation_yet() -> None:
    world = cluster()
    token = await new_token(world, "node")
    await world.nodes[N2].ask(api.ENROLL, joining(token.token), NOBODY)  # a repetition proposes nothing
    await world.nodes[N3].coordinator.read(5.0)
    await world.nodes[N1].ask(api.TOKEN_REVOKE, api.ById(token.id, "r"), ADMIN)
    world.lead(N3)
    with pytest.raises(Unauthenticated):
        await world.nodes[N2].ask(api.ENROLL, joining(token.token), NOBODY)


async def test_a_user_logs_in_and_is_revoked() -> None:
    world = cluster()
    token = await new_token(world, "user")
    answer = await world.nodes[N1].ask(api.ENROLL, api.Enroll(token.token, CSR_PEM, "carol"), NOBODY)
    assert (answer.role, answer.name, answer.cluster_key) == ("user", "carol", b"")
    roster = world.nodes[N1].driver.machine.roster
    peer = roster.peer(certificates.fingerprint(answer.certificate_pem))
    assert peer is not None
    assert peer.actor == Actor("carol", Role.USER)
    assert await world.nodes[N2].ask(api.USERS, Empty(), ADMIN) == api.UserRows(
        [api.UserRow("carol", "user", iso_time(1_000))]
    )
    await world.nodes[N3].ask(api.USER_REVOKE, api.ById("carol", "r"), ADMIN)
    await world.nodes[N3].ask(api.USER_REVOKE, api.ById("carol", "r"), ADMIN)
    assert roster.peer(certificates.fingerprint(answer.certificate_pem)) is None


async def test_a_user_rises_by_a_token_for_more() -> None:
    world = cluster()
    user, admin = await new_token(world, "user"), await new_token(world, "admin")
    first = await world.nodes[N1].ask(api.ENROLL, api.Enroll(user.token, CSR_PEM, "carol"), NOBODY)
    await world.nodes[N1].coordinator.propose(RaiseVersion(11), actor=ADMIN, timeout_s=1)
    risen = await world.nodes[N1].ask(api.ENROLL, api.Enroll(admin.token, CSR_PEM, "carol"), NOBODY)
    assert (risen.role, risen.name) == ("admin", "carol")
    assert risen.certificate_pem != first.certificate_pem
    again = await world.nodes[N1].ask(api.ENROLL, api.Enroll(user.token, CSR_PEM, "carol"), NOBODY)
    assert again == risen  # a token for less takes nothing away


async def test_another_key_gets_neither_the_name_nor_the_id() -> None:
    world = cluster()
    token = await new_token(world, "node")
    await world.nodes[N1].ask(api.ENROLL, joining(token.token), NOBODY)
    other = msgspec.structs.replace(joining(token.token), csr_pem=certificates.make_key_and_csr("x")[1])
    with pytest.raises(Conflict, match="has another key"):
        await world.nodes[N2].ask(api.ENROLL, other, NOBODY)
    with pytest.raises(Conflict, match="the name n4 is in use"):
        await world.nodes[N2].ask(api.ENROLL, msgspec.structs.replace(other, node=NodeId("a" * 16)), NOBODY)


async def test_wrong_expired_revoked_and_foreign_tokens_are_refused_with_one_clear_line() -> None:
    world = cluster()
    node = world.nodes[N2]
    token = await new_token(world, "node")
    with pytest.raises(InvalidArgument, match="mistyped"):
        await node.ask(api.ENROLL, joining(token.token[:-1]), NOBODY)
    unknown, _, _ = make_token(certificates.fingerprint(CA_PEM))
    with pytest.raises(Unauthenticated, match="not known here"):
        await node.ask(api.ENROLL, joining(unknown), NOBODY)
    foreign, _, _ = make_token(bytes(32))
    with pytest.raises(Unauthenticated, match="another cluster"):
        await node.ask(api.ENROLL, joining(foreign), NOBODY)
    with pytest.raises(Unauthenticated, match="idunno login"):
        await node.ask(api.ENROLL, joining((await new_token(world, "user")).token), NOBODY)
    with pytest.raises(Unauthenticated, match="idunno join"):
        await node.ask(api.ENROLL, api.Enroll(token.token, CSR_PEM, "carol"), NOBODY)
    with pytest.raises(InvalidArgument):
        await node.ask(api.ENROLL, msgspec.structs.replace(joining(token.token), csr_pem=b"junk"), NOBODY)
    await node.ask(api.TOKEN_REVOKE, api.ById(token.id, "r"), ADMIN)
    with pytest.raises(Unauthenticated, match="was revoked"):
        await node.ask(api.ENROLL, joining(token.token), NOBODY)
    token = await new_token(world, "node", ttl_s=60)
    world.now_ms += 60_000
    with pytest.raises(Unauthenticated, match=f"token {token.id} has expired; .*token new --role node"):
        await node.ask(api.ENROLL, joining(token.token), NOBODY)
    assert len(world.nodes[N1].driver.machine.roster.nodes()) == 3


async def test_a_guess_of_the_secret_is_not_told_from_an_unknown_token() -> None:
    world = cluster()
    token = parse_token((await new_token(world, "node")).token)

    class Guess:
        def __init__(self) -> None:
            self.given = [bytes.fromhex(token.token_id), b"g" * 32]

        def token_bytes(self, nbytes: int, /) -> bytes:
            return self.given.pop(0)

    guess, same_id, _ = make_token(certificates.fingerprint(CA_PEM), Guess())
    assert same_id == token.token_id
    with pytest.raises(Unauthenticated, match="not known here"):
        await world.nodes[N1].ask(api.ENROLL, joining(guess), NOBODY)


async def test_a_leader_without_the_ca_key_says_so() -> None:
    world = cluster(ca_key=None)
    with pytest.raises(NotReady, match=r"ca\.key"):
        await world.nodes[N1].ask(api.ENROLL, joining((await new_token(world, "node")).token), NOBODY)


async def test_tokens_are_listed_with_their_state() -> None:
    world = cluster()
    first, second = await new_token(world, "reader", 10), await new_token(world, "admin", 7_200)
    await world.nodes[N2].ask(api.TOKEN_REVOKE, api.ById(second.id, "r"), ADMIN)
    world.now_ms += 20_000
    rows = (await world.nodes[N3].ask(api.TOKEN_LIST, Empty(), ADMIN)).tokens
    assert [(row.id, row.role, row.state, row.created_by) for row in rows] == [
        ("t-node", "node", "valid", ""),
        ("t-user", "user", "valid", ""),
        (first.id, "reader", "expired", "root"),
        (second.id, "admin", "revoked", "root"),
    ]
    assert rows[0].expires == iso_time(HOUR_MS) == "1970-01-01T01:00:00.000Z"
    assert not any(first.token in str(row) for row in rows)


@pytest.mark.parametrize(("role", "ttl_s"), [("king", 60), ("node", 0), ("node", 367 * 86_400)])
async def test_a_token_that_cannot_be_is_refused(role: str, ttl_s: int) -> None:
    with pytest.raises(InvalidArgument):
        await new_token(cluster(), role, ttl_s)


async def test_only_admins_make_tokens() -> None:
    with pytest.raises(PermissionDenied):
        await cluster().nodes[N1].ask(api.TOKEN_NEW, api.NewToken("admin", 60, "r"), ALICE)


async def test_what_a_node_passed_on_is_not_passed_on_again() -> None:
    world = cluster()
    with pytest.raises(NotLeader):
        await world.nodes[N2].ask(
            api.TOKEN_NEW, api.NewToken("user", 60, "r"), ADMIN, Peer(Actor(N3, Role.NODE), node=N3)
        )
    assert world.calls == []


def test_times_are_written_in_utc() -> None:
    assert iso_time(1_795_176_480_123) == "2026-11-20T12:08:00.123Z"
    assert iso_time(-5) == "1970-01-01T00:00:00.000Z"
    assert iso_time(2**63).startswith("9999-12-31")


@pytest.mark.virtual_time
async def test_without_a_leader_the_reason_comes_before_the_callers_time_is_over() -> None:
    """Else the caller hears only that time is over, and that a token may have been made."""

    world = cluster()
    world.lead(None)
    node = world.nodes[N2]
    requests: list[tuple[Any, Any]] = [
        (api.TOKEN_NEW, api.NewToken("user", 60, "r1")),
        (api.TOKEN_LIST, Empty()),
        (api.USERS, Empty()),
        (api.TOKEN_REVOKE, api.ById("x", "r2")),
    ]
    for method, request in requests:
        call: Any = FakeCall(request, Peer(ADMIN), ADMIN, time_s=1.0)
        with pytest.raises(NoQuorum, match=r"no leader is known|no consistent read"):
            await asyncio.wait_for(node.handlers[method.name](call), 1.0)
    await node.coordinator.close()


async def test_a_key_acts_for_a_user_with_that_users_role_and_lets_nobody_in() -> None:
    world = cluster()
    ask = world.nodes[N2].ask
    await world.nodes[N1].coordinator.propose(RaiseVersion(11), actor=ADMIN, timeout_s=1)
    made = await ask(api.HTTP_KEY_NEW, api.NewHttpKey("shop", "r1", "reader"), ADMIN)
    second = await ask(api.HTTP_KEY_NEW, api.NewHttpKey("shop", "r2"), ADMIN)
    assert (made.user, made.role, second.role) == ("shop", "reader", "reader")
    stored = world.nodes[N1].coordinator.machine.roster.token(made.id)
    assert stored is not None
    assert (stored.secret_hash, stored.requests_per_s) == (hash_key(made.token.encode()), api.REQUESTS_PER_S)
    await ask(api.TOKEN_REVOKE, api.ById(second.id, "r3"), ADMIN)
    rows = (await ask(api.TOKEN_LIST, Empty(), ADMIN)).tokens
    assert [(row.user, row.role, row.state, row.expires) for row in rows[2:]] == [
        ("shop", "reader", "valid", ""),
        ("shop", "reader", "revoked", ""),
    ]
    with pytest.raises(InvalidArgument, match="this is a key for HTTP"):
        await world.nodes[N1].ask(api.ENROLL, joining(made.token), NOBODY)
