# What stands for signatures and private keys while a world runs, as
# the trust in `ssl_object` stands for TLS.
#
# Rule 1: a request is signed by naming its holder; who shows a certificate is believed. Everything
#         that is asked and answered around it is the shipped code: HELLO, the token, the call back
#         to the newcomer's address, ENROLL, the roster.
# Rule 2: nothing here is drawn by chance, so that a world is still its seed.
# Rule 3: what would use the real machine's sockets, or read its settings, has a stand-in too.
from __future__ import annotations

import asyncio
import hashlib
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from types import SimpleNamespace, TracebackType
from typing import TYPE_CHECKING, Any, Final

from idunno.coordinator import enrolment
from idunno.gateway.channels import dial, inbound, outbound
from idunno.node.admin import init_and_join
from idunno.node.admin.init_and_join import Newcomer
from idunno.node.members import cluster_keys, discovery
from idunno.node.services import address_check
from idunno.wire import certificates, peers
from idunno.wire.calls import Role
from idunno.wire.rpc import connect_tcp

if TYPE_CHECKING:
    from tests.simulation.world import World

CA: Final = b"certificate of the CA"
CA_KEY: Final = b"key of the CA"


def _sign(ca_pem: bytes, ca_key_pem: bytes, csr_pem: bytes, *, common_name: str, role: Role) -> bytes:
    assert (ca_pem, ca_key_pem) == (CA, CA_KEY), "signed with another key than the CA's"
    return b"certificate of %s %s" % (role.value.encode(), common_name.encode())


def _own_certificate() -> bytes:
    """A gateway shows the certificate of its machine."""
    loop: Any = asyncio.get_running_loop()
    return bytes(loop.host.certificate)


async def _not_measured(host: str, port: int) -> None:
    """The test of a link needs the kernel's sockets."""


class Signatures:
    """While entered, the product signs and checks with the stand-ins."""

    def __init__(self, world: World, tls: Any) -> None:
        self._stands = (
            (
                enrolment,
                "certificates",
                SimpleNamespace(
                    fingerprint=certificates.fingerprint,
                    key_fingerprint=lambda csr_pem: hashlib.sha256(csr_pem).digest(),
                    sign=_sign,
                ),
            ),
            (cluster_keys, "is_key_of", lambda ca_pem, key_pem: (ca_pem, key_pem) == (CA, CA_KEY)),
            (init_and_join, "client_context", lambda *_: tls),
            (init_and_join, "_begun", self._begun),
            (init_and_join, "connect_narrow", connect_tcp),
            (init_and_join, "measure_link", _not_measured),
            (address_check, "measure_link", _not_measured),
            (peers, "mtu_probing_s", lambda: 0.0),
            (outbound, "mtu_probing_s", lambda: 0.0),
            (discovery, "mtu_probing_s", lambda: 0.0),
            (inbound, "own_context", lambda: (tls, certificates.fingerprint(_own_certificate()))),
            (dial, "client_context", lambda *_: tls),
        )
        self._world = world
        self._before: list[Any] = []

    @contextmanager
    def _begun(self, directory: Path, ca_fingerprint: bytes) -> Iterator[Newcomer]:
        """As if `joining.json` in this machine's directory said so."""
        machine = next(m for m in self._world.by_id.values() if m.name == directory.name)
        yield Newcomer(
            ca_fingerprint, machine.id, b"key of " + machine.name.encode(), b"request of " + machine.name.encode()
        )

    def __enter__(self) -> None:
        self._before = [getattr(module, name) for module, name, _ in self._stands]
        for module, name, stand in self._stands:
            setattr(module, name, stand)

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        for (module, name, _), before in zip(self._stands, self._before, strict=True):
            setattr(module, name, before)
