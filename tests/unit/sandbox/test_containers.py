"""The parts of running a container that need no Podman."""

import os
import pwd

import pytest

from idunno.sandbox.child import name_relay
from idunno.sandbox.containers import requirements
from idunno.sandbox.containers.users import without_own_id


def test_each_subordinate_range_is_mapped_but_not_the_nodes_user():
    assert without_own_id("0 1000 1\n1 100000 65536\n65537 500000 10\n") == "0 1 65536\n65536 65537 10\n"
    with pytest.raises(OSError, match="subordinate"):
        without_own_id("0 1000 1\n")


def test_a_user_without_subordinate_ids_is_offered_a_free_range(tmp_path, monkeypatch):
    ids = tmp_path / "ids"
    ids.write_text("# a comment\nother:100000:65536\n")
    monkeypatch.setattr(requirements, "_ID_FILES", (ids, ids))
    monkeypatch.setattr(requirements, "_CONTAINER_MARKS", ())
    monkeypatch.setattr(requirements, "find_program", str)
    monkeypatch.setattr(os, "geteuid", lambda: pwd.getpwnam("nobody").pw_uid)
    assert "165536-231071 nobody" in requirements.why_not()
    ids.write_text("nobody:100000:65536\n")
    assert requirements.why_not() == ""
    monkeypatch.setattr(requirements, "find_program", lambda name: None)
    assert "install podman" in requirements.why_not()


def test_a_long_dns_response_sends_the_client_to_tcp():
    query = b"id\x01\x00\0\1" + bytes(6) + b"\x01a\0\0\1\0\1"
    short, long = b"id\x81\x80" + bytes(100), b"id\x81\x80" + bytes(600)
    assert name_relay.as_datagram(short, query) == short
    assert name_relay.as_datagram(long, query) == b"id\x83\x80" + query[4:]
