# A join whose answer is lost, or whose process is killed: repeated with the same directory, it is
# the same node.
from __future__ import annotations

from contextlib import nullcontext
from pathlib import Path
from typing import Any

import pytest

from idunno.base.errors import Conflict, ConnectionLost, Unavailable
from idunno.base.ids import NodeId
from idunno.coordinator.api import HELLO, Enroll, EnrollResponse, HelloResponse, MemberAddress
from idunno.node.admin import init_and_join
from idunno.node.directory.config import load_config
from idunno.node.directory.identity import load_identity, load_secrets
from idunno.wire import certificates
from idunno.wire.calls import Role
from idunno.wire.tokens import make_token

CA_PEM, CA_KEY_PEM = certificates.make_ca()
TOKEN = make_token(certificates.fingerprint(CA_PEM))[0]


class Member:
    """A member of the cluster, as a newcomer meets it. It knows a key that has enrolled, as the
    roster does."""

    def __init__(self) -> None:
        self.enrolled: dict[NodeId, tuple[bytes, EnrollResponse]] = {}
        self.loses = 0  # so many of the next answers
        self.refuses = False

    async def call(self, method: Any, request: Any, *, timeout_s: float) -> Any:
        if method is HELLO:
            return HelloResponse("c" * 32, CA_PEM, "0.1.0")
        assert isinstance(request, Enroll)
        assert request.node is not None
        if self.refuses:
            raise Conflict("the name n9 is taken")
        key = certificates.key_fingerprint(request.csr_pem)
        if request.node not in self.enrolled:
            certificate = certificates.sign(
                CA_PEM, CA_KEY_PEM, request.csr_pem, common_name=request.node, role=Role.NODE
            )
            address = MemberAddress(request.node, request.name, request.address, certificates.fingerprint(certificate))
            answer = EnrollResponse("c" * 32, certificate, "node", request.name, [address], b"k" * 32)
            self.enrolled[request.node] = key, answer
        assert self.enrolled[request.node][0] == key
        if self.loses:
            self.loses -= 1
            raise ConnectionLost("the answer got lost")
        return self.enrolled[request.node][1]


@pytest.fixture
def member(monkeypatch: pytest.MonkeyPatch) -> Member:
    found = Member()

    async def connect(*_: Any, **__: Any) -> nullcontext[Member]:
        return nullcontext(found)

    async def reachable(*_: Any, **__: Any) -> None:
        return

    monkeypatch.setattr(init_and_join, "connect_narrow", connect)
    monkeypatch.setattr(init_and_join, "measure_link", reachable)
    monkeypatch.setattr(init_and_join, "check_reachable", reachable)
    return found


def join(directory: Path, name: str = "n9") -> dict[str, str]:
    return init_and_join.join("127.0.0.1:7400", TOKEN, directory, "127.0.0.1:7409", name)


def test_a_join_whose_answer_was_lost_is_repeated_as_the_same_node(member: Member, tmp_path: Path) -> None:
    member.loses = 1
    with pytest.raises(ConnectionLost):
        join(tmp_path / "d")
    joined = join(tmp_path / "d", name="another")
    assert list(member.enrolled) == [joined["node"]] == [load_identity(tmp_path / "d").node]
    assert joined["name"] == load_config(tmp_path / "d").name == "n9"  # as the roster has it
    certificates.server_context(str(tmp_path / "d" / "node.pem"), str(tmp_path / "d" / "node.key"), CA_PEM)
    assert load_secrets(tmp_path / "d").cluster_key == b"k" * 32
    assert not (tmp_path / "d" / init_and_join.JOINING_FILE).exists()


def test_a_join_that_is_killed_before_its_identity_is_written_is_repeated_as_the_same_node(
    member: Member, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def killed(*_: Any) -> None:
        raise SystemExit

    with monkeypatch.context() as patch:
        patch.setattr(init_and_join, "write_identity", killed)
        with pytest.raises(SystemExit):
            join(tmp_path / "d")
    assert list(member.enrolled) == [join(tmp_path / "d")["node"]]


def test_a_join_that_is_refused_leaves_nothing_behind(
    member: Member, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    member.refuses = True
    with pytest.raises(Conflict, match="taken"):
        join(tmp_path / "d")
    (tmp_path / "mine").mkdir()
    with pytest.raises(Conflict, match="taken"):
        join(tmp_path / "mine")
    assert [list(path.iterdir()) for path in tmp_path.iterdir()] == [[]]

    async def unreachable(*_: Any, **__: Any) -> None:
        raise Unavailable("the cluster cannot reach this machine")

    monkeypatch.setattr(init_and_join, "check_reachable", unreachable)
    with pytest.raises(Unavailable):
        join(tmp_path / "d")
    assert not (tmp_path / "d").exists()


def test_a_refusal_does_not_forget_a_node_that_may_have_been_let_in_before(member: Member, tmp_path: Path) -> None:
    member.loses = 1
    with pytest.raises(ConnectionLost):
        join(tmp_path / "d")
    member.refuses = True
    with pytest.raises(Conflict):
        join(tmp_path / "d")
    member.refuses = False
    assert [join(tmp_path / "d")["node"]] == list(member.enrolled)


def test_another_directory_is_another_node(member: Member, tmp_path: Path) -> None:
    assert join(tmp_path / "a")["node"] != join(tmp_path / "b", "n8")["node"]
    assert (tmp_path / "a" / "node.key").stat().st_mode & 0o777 == 0o600
