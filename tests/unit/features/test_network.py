# Grants of ports, the nodes that take them, and the hints for a refused connection.
from __future__ import annotations

import errno
import socket
from contextlib import ExitStack

import pytest

from idunno.base.errors import Conflict, InvalidArgument, ModelFailed, NotFound, PermissionDenied
from idunno.coordinator.state_machine.schema import commands as c
from idunno.ipc.control import Load
from idunno.models.hosted.access import PORTS_MAX, PORTS_VARIABLE, Access
from idunno.models.hosted.needs import Needs
from idunno.node.gateway.sockets import listen
from idunno.runner.interface.network_errors import network_hint
from idunno.runner.load_failures import where_it_recurs
from idunno.scheduler.core.common.messages import Assignment
from idunno.worker.environments.granted_network import GrantedNetwork
from tests.support.state_machine import ADMIN, ALICE, SYSTEM, machine_from, snapshot_of, user
from tests.unit.coordinator.state_machine.support import team_world


def test_a_grant_adds_up_lasts_and_ends_with_its_user():
    world = team_world()
    for ports, remove in (((443, 80), False), ((5432,), False), ((80,), True)):
        world.do(c.GrantPorts("alice", ports, remove), ADMIN)
    assert machine_from(snapshot_of(world.machine)).roster.user("alice").ports == (443, 5432)
    for request in "ab":
        world.do(c.RevokeUser("alice"), ADMIN, request)
    world.do(c.AddUser(user("alice", i=70), "t-user"), SYSTEM)
    assert world.machine.roster.user("alice").ports == ()


@pytest.mark.parametrize(
    ("name", "ports", "actor", "error"),
    [
        ("alice", (443,), ALICE, PermissionDenied),
        ("nobody", (443,), ADMIN, NotFound),
        ("alice", (0,), ADMIN, InvalidArgument),
        ("alice", tuple(range(1, PORTS_MAX + 2)), ADMIN, InvalidArgument),
    ],
)
def test_a_wrong_grant_is_refused(name, ports, actor, error):
    with pytest.raises(error):
        team_world().do(c.GrantPorts(name, ports), actor)


def opened(port=5432, setting="granted", unlimited="", kind="python", *, is_admin=True, container=""):
    assignment = Assignment("m", 1, kind, [], access=Access(ports=(port,)), needs=Needs(container=container))
    return GrantedNetwork(setting, unlimited, {}).opened(assignment, assignment.access.ports, is_admin=is_admin)


@pytest.mark.parametrize(
    "case",
    [
        {"setting": "off"},
        {"setting": "off", "container": "amd64"},
        {"unlimited": "old"},
        {"unlimited": "old", "setting": "trusted", "is_admin": False},
        {"kind": "gguf"},
        {"kind": "onnx"},
    ],
)
def test_a_node_refuses_what_it_must_not_or_cannot_limit(case):
    with pytest.raises(ModelFailed), opened(**case):
        pass


@pytest.mark.parametrize("setting", ["granted", "trusted"])
def test_anyones_container_gets_exactly_its_ports_on_an_old_kernel(setting):
    with opened(setting=setting, unlimited="old", is_admin=False, container="amd64") as network:
        assert network.ports == (5432, 53)


def test_trust_opens_all_ports_only_where_they_cannot_be_limited():
    with opened(setting="trusted") as limited, opened(setting="trusted", unlimited="old") as whole:
        assert (limited.ports, whole.ports) == ((5432, 53), ())


def test_a_port_is_keyless_or_granted_whichever_comes_first():
    with socket.create_server(("127.0.0.1", 0)) as free:
        port = free.getsockname()[1]

    def listens_at(http, claims):
        with listen(http, claims)[0] as listener:
            return listener.getsockname()[1]

    with ExitStack() as claims:
        with opened(port):
            with opened(port):  # the end of one version leaves the claim of the other
                pass
            with pytest.raises(Conflict, match="a model"):
                listens_at(f"grpc@127.0.0.1:{port}", claims)
            assert listens_at(f"127.0.0.1:{port}+", claims) != port
            assert listens_at(f"127.0.0.1:{port}", None) == port
        assert listens_at(f"127.0.0.1:{port}", claims) == port
        with pytest.raises(ModelFailed, match="without keys"), opened(port):
            pass
    with opened(port):
        pass


@pytest.mark.parametrize(
    ("granted", "error", "flag"),
    [
        ("", socket.gaierror(-3, "Temporary failure"), "--network 6379"),
        ("443", socket.gaierror(-2, "Name not known"), ""),
        ("443", PermissionError(errno.EACCES, "Permission denied"), "--network 443,6379"),
        ("443", ValueError('connection to "db", port 5432 failed: Permission denied'), "--network 443,5432"),
        ("", PermissionError(errno.EACCES, "Permission denied", "/etc/passwd"), ""),
        ("6379", ConnectionRefusedError(errno.ECONNREFUSED, "Connection refused"), ""),
    ],
)
def test_a_refused_connection_names_the_option_for_its_port(monkeypatch, granted, error, flag):
    def connect(port):
        try:
            raise error
        except OSError, ValueError:
            raise RuntimeError("the library's own error") from None

    monkeypatch.setenv(PORTS_VARIABLE, granted)
    with pytest.raises(RuntimeError) as raised:
        connect(6379)
    assert network_hint(raised.value).partition("`")[2].rstrip("`") == flag


@pytest.mark.parametrize(("cause", "where"), [(socket.gaierror(), "everywhere"), (OSError(errno.EIO, "disk"), "")])
def test_a_load_that_lacks_the_network_is_not_tried_again(cause, where):
    error = ModelFailed("the model cannot be loaded")
    error.__cause__ = cause
    assert where_it_recurs(error, Load("/model", "web", 1)) == where
