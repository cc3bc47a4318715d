# The certificate for HTTP: who signs it for whom, and what a strict client makes of it.
from __future__ import annotations

import ssl
from contextlib import suppress
from pathlib import Path
from types import SimpleNamespace

import pytest
from cryptography import x509

from idunno.base.errors import Exhausted, PermissionDenied, Unavailable
from idunno.coordinator.api import MemberAddress
from idunno.gateway.http.tls import following_context
from idunno.node.directory.identity import Secrets
from idunno.node.gateway import certificate
from idunno.node.gateway.certificate import SIGN_HOSTS, HttpCertificate, SignHosts
from idunno.node.system.disk import RealDisk
from idunno.wire import certificates
from idunno.wire.calls import Actor, Peer, Role
from idunno.wire.loopback import LocalCaller
from idunno.wire.rpc import Server
from tests.support.fake_cluster import node_context
from tests.support.worker import until
from tests.unit.node.gateway.support import ME, OTHER

CA_PEM, CA_KEY = certificates.make_ca()


async def inline(work, *arguments):
    return work(*arguments)


class Node:
    """OTHER is the voter."""

    def __init__(self, node, folder: Path, nodes: dict) -> None:
        key, csr = certificates.make_key_and_csr(node)
        self.pem = certificates.sign(CA_PEM, CA_KEY, csr, common_name=node, role=Role.NODE)
        self.folder, self.ca_key = folder / node, CA_KEY if node == OTHER else None
        self.folder.mkdir(exist_ok=True)
        (self.folder / "node.key").write_bytes(key)
        self.member = MemberAddress(node, node, "", certificates.fingerprint(self.pem), node == OTHER)
        self.known = SimpleNamespace(is_caught_up=True, members=lambda: [one.member for one in nodes.values()])
        self.server, self.disk = Server(lambda fingerprint: None, name=node), RealDisk(str(self.folder), inline)
        peers = SimpleNamespace(to=lambda to: LocalCaller(nodes[to].server, Peer(Actor(node, Role.NODE), node=node)))
        held = Secrets(CA_PEM, self.pem, key, b"")
        self.http = HttpCertificate(
            node_context(id=node, disk=self.disk, peers=peers, server=self.server),
            held,
            lambda: self.ca_key,
            self.known,
        )
        nodes[node] = self

    async def start(self, *names: str) -> None:
        self.path = await self.http.start(names)
        self.context = following_context(self.path, str(self.folder / "node.key"))

    def is_verified_as(self, host: str) -> bool:
        """With the checks of Python 3.13."""
        context = ssl.create_default_context(cadata=CA_PEM.decode())
        context.verify_flags |= ssl.VERIFY_X509_STRICT
        context.hostname_checks_common_name = False
        up, down = ssl.MemoryBIO(), ssl.MemoryBIO()
        client, server = context.wrap_bio(down, up, server_hostname=host), self.context.wrap_bio(up, down, True)
        for side in (client, server):
            with suppress(ssl.SSLWantReadError):
                side.do_handshake()
        try:
            client.do_handshake()
        except ssl.SSLCertVerificationError:
            return False
        return True


@pytest.fixture
def nodes(tmp_path: Path) -> dict:
    made: dict = {}
    for node in (ME, OTHER):
        Node(node, tmp_path, made)
    return made


async def test_it_names_the_hosts_and_keeps_the_key_but_cannot_call_a_node(nodes) -> None:
    voter = nodes[OTHER]
    await voter.start("Box.Example.", "10.0.0.7", "[::1]", "0.0.0.0", "*.example", "bücher.example")
    assert all(map(voter.is_verified_as, ("box.example", "10.0.0.7", "::1", OTHER)))
    assert not any(map(voter.is_verified_as, ("other.example", "0.0.0.0", ME)))
    made, own = map(x509.load_pem_x509_certificate, (Path(voter.path).read_bytes(), voter.pem))
    assert made.public_key() == own.public_key()
    assert list(made.extensions.get_extension_for_class(x509.ExtendedKeyUsage).value) == [x509.OID_SERVER_AUTH]


async def test_it_is_made_again_only_for_another_address_or_identity(nodes, tmp_path: Path) -> None:
    voter, seen = nodes[OTHER], []
    for address in ("10.0.0.7", "10.0.0.7", "10.0.0.8"):
        await voter.start(address)
        seen.append(Path(voter.path).read_bytes())
    assert seen[0] == seen[1]
    assert (voter.is_verified_as("10.0.0.7"), voter.is_verified_as("10.0.0.8")) == (False, True)
    recovered = Node(OTHER, tmp_path, nodes)
    await recovered.start("10.0.0.8")
    assert recovered.is_verified_as("10.0.0.8")


async def test_a_node_without_the_cas_key_gets_it_as_soon_as_a_voter_can_sign(nodes, monkeypatch) -> None:
    monkeypatch.setattr(certificate, "RETRY_S", 0.001)
    nodes[OTHER].known.is_caught_up = False
    await nodes[ME].start("10.0.0.7")
    assert Path(nodes[ME].path).read_bytes() == nodes[ME].pem
    nodes[OTHER].known.is_caught_up = True
    await until(lambda: nodes[ME].is_verified_as("10.0.0.7"))
    await nodes[ME].http.stop()


async def test_a_voter_signs_only_for_the_node_that_calls(nodes) -> None:
    async def ask(peer: Peer, pem: bytes, *hosts: str) -> None:
        await LocalCaller(nodes[OTHER].server, peer).call(SIGN_HOSTS, SignHosts(pem, list(hosts)), timeout_s=5)

    me = Peer(Actor(ME, Role.NODE), node=ME)
    for peer, pem, host in (
        (Peer(Actor("root", Role.ADMIN)), nodes[ME].pem, "box"),
        (Peer(Actor("9" * 16, Role.NODE), node="9" * 16), nodes[ME].pem, "box"),
        (me, nodes[OTHER].pem, "box"),
        (me, nodes[ME].pem, f"{OTHER}."),
    ):
        with pytest.raises(PermissionDenied):
            await ask(peer, pem, host)
    nodes[OTHER].known.is_caught_up = False
    with pytest.raises(Unavailable):
        await ask(me, nodes[ME].pem, "box")


async def test_a_full_disk_does_not_keep_the_node_from_starting(nodes, monkeypatch) -> None:
    async def full(*arguments, **keywords) -> None:
        raise Exhausted("no space")

    monkeypatch.setattr(RealDisk, "replace", full)
    assert (await nodes[OTHER].http.start(["box"])).endswith("/node.pem")
