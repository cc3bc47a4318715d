# The leader's part in admitting a new node or user with a token.
#
# Rule 1: The secret is compared in constant time. A client that does not know it learns nothing
#         else about the token.
# Rule 2: Only the leader decides what a certificate says. It uses the key of the request, but not
#         the names in it.
# Rule 3: If the same key asks again, it gets the first certificate from the roster, because the
#         response may have been lost. A user with a token for a higher role gets a new certificate,
#         because the key proves that it is the same user.
from __future__ import annotations

import hmac
import secrets
from collections.abc import Callable

from idunno.base.errors import InvalidArgument, NotReady, Unauthenticated
from idunno.base.ids import NodeId, check_label
from idunno.coordinator import ci_logins
from idunno.coordinator.api import CiCertificate, Enroll, EnrollResponse, NewCiLogin
from idunno.coordinator.coordinator import Coordinator
from idunno.coordinator.state_machine.schema.commands import AddKey, AddNode, AddUser
from idunno.coordinator.state_machine.schema.records import CI_ROLE, NodeRecord, TokenRecord, UserRecord
from idunno.coordinator.state_machine.schema.results import NodeAdded, UserAdded
from idunno.coordinator.state_machine.state.roster import is_promotion
from idunno.coordinator.views import member_address
from idunno.wire import certificates
from idunno.wire.calls import Actor, Role
from idunno.wire.tokens import check_ca, hash_secret, parse_token


class Enrolment:
    def __init__(self, coordinator: Coordinator, *, ca_pem: bytes, ca_key_pem: Callable[[], bytes | None]) -> None:
        """`ca_key_pem`: returns the CA's key, or None on a node that does not hold it. Only voters
        hold it, and only they lead."""
        self._coordinator, self._ca_pem, self._ca_key_pem = coordinator, ca_pem, ca_key_pem
        self._ca_fingerprint = certificates.fingerprint(ca_pem)

    async def enroll(self, request: Enroll, timeout_s: float) -> EnrollResponse:
        """Raises Unauthenticated, InvalidArgument, Conflict (a name or id is in use), NotReady, and
        what proposing raises."""
        token = await self.check_token(request.token, timeout_s)
        key = certificates.key_fingerprint(request.csr_pem)
        if token.role == Role.NODE.value:
            if request.node is None:
                raise Unauthenticated("this token is for a node: use it with `idunno join`, not `idunno login`")
            return await self._node(request, request.node, key, token, timeout_s)
        if request.node is not None:
            raise Unauthenticated(f"this token is for a {token.role}: use it with `idunno login`, not `idunno join`")
        return await self._user(request, key, token, timeout_s)

    async def check_token(self, text: str, timeout_s: float) -> TokenRecord:
        """The token's record, if the text proves the token and it is still valid. Raises
        InvalidArgument, Unauthenticated, NoQuorum."""
        parsed = parse_token(text)
        check_ca(parsed, self._ca_fingerprint)
        # Even a leader may not have applied the token or its revocation yet, if it is new.
        record = (await self._coordinator.read(timeout_s)).roster.token(parsed.token_id)
        known = record.secret_hash if record is not None else bytes(32)
        if not hmac.compare_digest(hash_secret(parsed.secret), known) or record is None:
            raise Unauthenticated("this token is not known here; ask an admin for `idunno token new --role ROLE`")
        if record.revoked or record.expires_ms <= self._coordinator.now_ms():
            how = "was revoked" if record.revoked else "has expired"
            raise Unauthenticated(
                f"token {record.token} {how}; ask an admin for `idunno token new --role {record.role}`"
            )
        return record

    async def _node(
        self, request: Enroll, node: NodeId, key: bytes, token: TokenRecord, timeout_s: float
    ) -> EnrollResponse:
        record = self._coordinator.machine.roster.find(node)
        if record is None or record.key != key:
            certificate = self._sign(request.csr_pem, node, Role.NODE)
            new = NodeRecord(
                node=node,
                name=check_label("node", request.name),
                address=request.address,
                fingerprint=certificates.fingerprint(certificate),
                slots=request.slots,
                zone=request.zone,
                software=request.software,
                key=key,
                certificate=certificate,
            )
            added = await self._propose(AddNode(new, token.token), timeout_s)
            assert isinstance(added, NodeAdded)
            record = added.node
        return self._response(
            record.certificate, Role.NODE.value, record.name, self._coordinator.machine.roster.cluster_key
        )

    async def _user(self, request: Enroll, key: bytes, token: TokenRecord, timeout_s: float) -> EnrollResponse:
        record = self._coordinator.machine.roster.user(request.name)
        if record is None or record.key != key or is_promotion(record.role, token.role):
            certificate = self._sign(request.csr_pem, check_label("user", request.name), Role(token.role))
            new = UserRecord(
                name=request.name,
                role=token.role,
                fingerprint=certificates.fingerprint(certificate),
                key=key,
                certificate=certificate,
            )
            added = await self._propose(AddUser(new, token.token), timeout_s)
            assert isinstance(added, UserAdded)
            record = added.user
        return self._response(record.certificate, record.role, record.name, b"")

    async def certify_ci(self, request: NewCiLogin, actor: Actor, timeout_s: float) -> CiCertificate:
        """A repeated request lists two logins, but nobody has the first one's certificate."""
        machine = await self._coordinator.read(timeout_s)
        ci_logins.check_request(machine, request, actor)
        certificate = self._sign(request.csr_pem, request.user, Role.USER)
        fingerprint = certificates.fingerprint(certificate)
        key = TokenRecord(secrets.token_hex(6), CI_ROLE, fingerprint, 0, user=request.user, models=request.models)
        user = UserRecord(request.user, Role.USER.value, secrets.token_bytes(32), is_ci=True)
        await self._coordinator.propose_here(
            AddKey(key, user), actor=actor, request=request.request, timeout_s=timeout_s
        )
        notes = list(ci_logins.notes(machine, request))
        return CiCertificate(key.token, self._ca_pem, certificate, ci_logins.addresses(machine.roster), notes)

    async def _propose(self, command: AddNode | AddUser, timeout_s: float) -> object:
        me = Actor(self._coordinator.me, Role.NODE)
        done = await self._coordinator.propose_here(command, actor=me, request="", timeout_s=timeout_s)
        return done.result

    def _sign(self, csr_pem: bytes, common_name: str, role: Role) -> bytes:
        ca_key_pem = self._ca_key_pem()
        if ca_key_pem is None:
            raise NotReady(
                "the leader does not hold the CA's key (ca.key in its directory), so no node or user can join"
            )
        return certificates.sign(self._ca_pem, ca_key_pem, csr_pem, common_name=common_name, role=role)

    def _response(self, certificate: bytes, role: str, name: str, cluster_key: bytes) -> EnrollResponse:
        if not certificate:
            raise InvalidArgument(f"{name} was there from the beginning; its certificate is in its own directory")
        roster = self._coordinator.machine.roster
        members = [member_address(node) for node in roster.nodes()]
        return EnrollResponse(roster.cluster, certificate, role, name, members, cluster_key)
