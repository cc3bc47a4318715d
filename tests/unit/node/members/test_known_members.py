# Whom a node takes for a member or a user, before and after it has heard from a leader.
from __future__ import annotations

import pytest

from idunno.base.errors import Unavailable
from idunno.base.ids import NodeId
from idunno.coordinator.api import MemberAddress
from idunno.coordinator.state_machine.schema.records import NodeRecord
from idunno.coordinator.state_machine.state.roster import Roster
from idunno.node.directory.identity import KnownPeers
from idunno.node.members.known_members import MemberDirectory
from idunno.wire.calls import Role
from tests.support.memory_disk import MemoryDisk
from tests.support.state_machine import SYSTEM, World, c, user

NODE = NodeId("0" * 16)
REMEMBERED = KnownPeers([MemberAddress(NODE, "n1", "10.0.0.1:7400", b"n" * 32, True)])


def test_a_node_that_has_just_started_does_not_call_an_unknown_user_revoked() -> None:
    known = MemberDirectory(Roster, REMEMBERED, MemoryDisk())
    with pytest.raises(Unavailable, match="just started"):
        known.identify(b"u" * 32)
    known.caught_up()
    assert known.identify(b"u" * 32) is None


def test_a_user_of_a_past_roster_is_not_let_in() -> None:
    world = World.newest()
    world.do(c.AddUser(ada := user("ada"), "t-user"), SYSTEM)
    known = MemberDirectory(lambda: world.machine.roster, REMEMBERED, MemoryDisk())
    with pytest.raises(Unavailable):
        known.identify(ada.fingerprint)
    known.caught_up()
    assert known.identify(ada.fingerprint) is not None


def test_remembered_nodes_and_strangers_are_let_in_at_once() -> None:
    known = MemberDirectory(Roster, REMEMBERED, MemoryDisk())
    node, stranger = known.identify(b"n" * 32), known.identify(None)
    assert node is not None
    assert (node.node, node.actor.role) == (NODE, Role.NODE)
    assert stranger is not None
    assert stranger.actor.role is Role.ANYONE


def test_a_node_started_elsewhere_is_looked_for_there_though_the_roster_knows_only_that_it_was_missed() -> None:
    """The leader was refused where the node had been, and wrote that of its new process. The node
    itself could not correct it: it knows of no leader before that comes to it."""
    roster = Roster()
    roster._store_node(NodeRecord(NODE, "n1", "10.0.0.1:7400", b"n" * 32, boot=1))
    known = MemberDirectory(lambda: roster, KnownPeers([]), MemoryDisk())
    known.caught_up()
    known.heard(NODE, 2, "10.0.0.9:7400")
    roster.set_presence(NODE, "failed", 2, "nothing listens at its address any more", 0)
    endpoint = known.endpoint(NODE)
    assert endpoint is not None
    assert endpoint.host == "10.0.0.9"
    assert known.members()[0].address == "10.0.0.9:7400"
