"""The parts of running a container that need no Podman."""

import asyncio
import errno
import os
import pwd
import socket
import subprocess
import sys
from pathlib import Path

import pytest

from idunno.sandbox.child import name_relay
from idunno.sandbox.containers import configuration, requirements
from idunno.sandbox.containers.relay import Relay
from idunno.sandbox.containers.users import without_own_id
from tests.cluster.harness import until


def test_each_subordinate_range_is_mapped_but_not_the_nodes_user():
    assert without_own_id("0 1000 1\n1 100000 65536\n65537 500000 10\n") == "0 1 65536\n65536 65537 10\n"
    with pytest.raises(OSError, match="subordinate"):
        without_own_id("0 1000 1\n")


def test_a_user_without_subordinate_ids_is_offered_a_free_range(tmp_path, monkeypatch):
    ids = tmp_path / "ids"
    ids.write_text("# a comment\nother:100000:65536\n")
    monkeypatch.setattr(requirements, "_ID_FILES", (ids, ids))
    monkeypatch.setattr(requirements, "_CONTAINER_MARKS", ())
    monkeypatch.setattr(requirements, "_WITH_OLD_PODMAN", ())
    monkeypatch.setattr(requirements, "find_program", str)
    monkeypatch.setattr(os, "geteuid", lambda: pwd.getpwnam("nobody").pw_uid)
    assert "165536-231071 nobody" in requirements.why_not()
    ids.write_text("nobody:100000:65536\n")
    assert requirements.why_not() == ""


def test_podmans_home_is_removed_when_its_caller_is_killed(tmp_path):
    (tmp_path / "podman").write_text(f'#!/bin/sh\nprintf "$HOME" > {tmp_path}/home; echo $$; cat')
    (tmp_path / "podman").chmod(0o755)
    code = "import os; from idunno.sandbox.containers import users\nwith users._held_by_podman(): os.killpg(os.getpid(), 9)"
    subprocess.run([sys.executable, "-c", code], env={"PATH": str(tmp_path)}, start_new_session=True, timeout=60)
    home = Path((tmp_path / "home").read_text())
    until(lambda: not home.exists(), "its removal")


@pytest.mark.real_time
@pytest.mark.slow
async def test_the_relay_outlasts_a_lack_of_descriptors(capsys):
    attempts = asyncio.Queue()

    class Full(socket.socket):
        def accept(self):
            attempts.put_nowait(None)
            raise OSError(errno.EMFILE, "")

    with Full() as listener, socket.socket(type=socket.SOCK_DGRAM) as names:
        serving = asyncio.create_task(Relay([]).serve(names, [listener]))
        for _ in range(3):
            await asyncio.wait_for(attempts.get(), 10)
        serving.cancel()
        await asyncio.wait([serving])
    assert capsys.readouterr().err.count("Too many open files") == 1


def test_a_failed_mount_is_reported_without_its_options():
    output = b'Error: creating overlay mount to /%s/merged, mount_data="%s": invalid argument' % (b"a" * 64, b"x" * 900)
    assert requirements.with_fix(configuration.error_in(output)).startswith(
        "creating overlay mount: invalid argument: put"
    )


def test_a_long_dns_response_sends_the_client_to_tcp():
    query = b"id\x01\x00\0\1" + bytes(6) + b"\x01a\0\0\1\0\1"
    short, long = b"id\x81\x80" + bytes(100), b"id\x81\x80" + bytes(600)
    assert name_relay.as_datagram(short, query) == short
    assert name_relay.as_datagram(long, query) == b"id\x83\x80" + query[4:]
