# The coordinator's calls: proposing, reading, tokens, users, joining.
#
# Rule 1: Any node accepts these calls. It forwards to the leader what only the leader can do, but
#         only once. A former leader returns NotLeader, and the forwarding node then looks for the
#         new one.
# Rule 2: Commands come only from nodes, on behalf of the actor that they name. Users use the calls
#         of the other parts, which check more.
from __future__ import annotations

import logging
import secrets
from collections.abc import Callable
from functools import partial
from typing import Final

import msgspec

from idunno.base.errors import Conflict, IdunnoError, InvalidArgument, PermissionDenied
from idunno.base.times import iso_time
from idunno.base.version import VERSION
from idunno.coordinator import api
from idunno.coordinator import messages as m
from idunno.coordinator.coordinator import Coordinator
from idunno.coordinator.enrolment import Enrolment
from idunno.coordinator.owners import owned_by
from idunno.coordinator.state_machine.reading import owns
from idunno.coordinator.state_machine.schema.commands import (
    AddKey,
    AddToken,
    RevokeToken,
    RevokeUser,
    decode_command,
)
from idunno.coordinator.state_machine.schema.records import KEY_ROLE, TokenRecord, UserRecord, why_taken
from idunno.coordinator.state_machine.state.roster import OWN_KEYS_SINCE, TOKEN_ROLES
from idunno.coordinator.views import token_row, user_row
from idunno.models.hosted.web import WEB
from idunno.wire import certificates
from idunno.wire.calls import Actor, Call, Empty, Registrar, Role, left_s
from idunno.wire.http_keys import check_rights, make_key
from idunno.wire.tokens import make_token

log = logging.getLogger("idunno.coordinator")

KEY_TTL_MAX_MS: Final = 100 * 366 * 24 * 3600 * 1000
TTL_MAX_S: Final = 366 * 24 * 3600
"""A token lets a user in; it is not meant to be kept."""
REQUESTS_PER_S_MAX: Final = 1_000_000
MEMBER_S: Final = 1.0
"""Time for a majority to confirm the roster. The caller wants the rest of the response even without
that."""


class CoordinatorService:
    def __init__(
        self,
        coordinator: Coordinator,
        registrar: Registrar,
        *,
        ca_pem: bytes,
        ca_key_pem: Callable[[], bytes | None],
        version: str = VERSION,
        succeeds: tuple[api.Succession, ...] = (),
    ) -> None:
        """Registers its handlers. `ca_key_pem`: None on a node that does not hold the CA's key."""
        self._coordinator, self._ca_pem, self._version = coordinator, ca_pem, version
        self._succeeds = succeeds
        self.enrolment = Enrolment(coordinator, ca_pem=ca_pem, ca_key_pem=ca_key_pem)
        registrar.register(m.PROPOSE, self._propose)
        registrar.register(m.READ_INDEX, self._read_index)
        registrar.register(api.HELLO, self._hello)
        registrar.register(api.ENROLL, self._enroll)
        registrar.register(api.TOKEN_NEW, self._token_new)
        registrar.register(api.HTTP_KEY_NEW, self._http_key_new)
        registrar.register(api.LIMITED_KEY_NEW, self._http_key_new)
        registrar.register(api.CI_LOGIN_NEW, self._ci_login_new)
        registrar.register(api.TOKEN_LIST, self._token_list)
        registrar.register(api.TOKEN_REVOKE, self._token_revoke)
        registrar.register(api.USERS, self._users)
        registrar.register(api.USER_REVOKE, self._user_revoke)
        registrar.register(api.OWNED, self._owned)

    # -- between nodes -----------------------------------------------------------------------------

    async def _propose(self, call: Call[m.Propose]) -> m.Proposed:
        if call.peer.node is None:
            raise PermissionDenied("only nodes may send commands; use the calls for files, models and jobs")
        command = decode_command(call.request.command)
        done = await self._coordinator.propose_here(
            command, actor=call.actor, request=call.request.request, timeout_s=call.remaining_s()
        )
        return msgspec.structs.replace(done, result=msgspec.to_builtins(done.result, builtin_types=(bytes,)))

    async def _read_index(self, call: Call[m.ReadIndex]) -> m.ReadIndexResponse:
        response = await self._coordinator.read_index_here(call.remaining_s())
        if call.peer.node is not None:
            self._coordinator.driver.hurry(call.peer.node)
        return response

    # -- joining -----------------------------------------------------------------------------------

    async def _hello(self, call: Call[api.Hello]) -> api.HelloResponse:
        is_member = None
        if call.request.certificate:
            try:
                machine = await self._coordinator.read(min(MEMBER_S, left_s(call)))
                is_member = machine.roster.peer(call.request.certificate) is not None
            except IdunnoError as error:
                # Not at a higher level: strangers can cause this at will, with a short deadline.
                log.debug("membership cannot be confirmed", extra={"error": str(error)})
        roster = self._coordinator.machine.roster
        return api.HelloResponse(roster.cluster, self._ca_pem, self._version, self._succeeds, is_member)

    async def _enroll(self, call: Call[api.Enroll]) -> api.EnrollResponse:
        here = partial(self.enrolment.enroll, call.request)
        return await self._coordinator.respond_at_leader(api.ENROLL, call, here)

    # -- tokens and users --------------------------------------------------------------------------

    async def _token_new(self, call: Call[api.NewToken]) -> api.NewTokenResponse:
        request, actor = call.request, call.actor
        if request.role not in TOKEN_ROLES:
            raise InvalidArgument(f"role {request.role[:40]!r} is not one of {', '.join(TOKEN_ROLES)}")
        if not 1 <= request.ttl_s <= TTL_MAX_S:
            raise InvalidArgument(f"a token is valid for 1 s to {TTL_MAX_S // 86_400} days, not {request.ttl_s} s")

        async def here(timeout_s: float) -> api.NewTokenResponse:
            if request.name:
                self._check_name(request)
            # The leader makes the token, because the expiry counts by the leader's clock, which
            # also moves state machine time.
            text, token, secret_hash = make_token(certificates.fingerprint(self._ca_pem))
            expires_ms = self._now_ms() + request.ttl_s * 1000
            record = TokenRecord(token, request.role, secret_hash, expires_ms, actor.name, name=request.name)
            await self._coordinator.propose_here(
                AddToken(record), actor=actor, request=request.request, timeout_s=timeout_s
            )
            return api.NewTokenResponse(token, text, request.role, iso_time(expires_ms))

        # A repeated request makes two tokens. Nobody has seen the text of the first, so it lets
        # nobody in.
        return await self._coordinator.respond_at_leader(api.TOKEN_NEW, call, here)

    def _check_name(self, request: api.NewToken) -> None:
        """Raises InvalidArgument, and Conflict if nobody could log in with the token."""
        roster = self._coordinator.machine.roster
        if request.role == Role.NODE.value:
            raise InvalidArgument("a token for nodes has no user name: leave the name out")
        if (user := roster.user(request.name)) is not None and (user.is_ci or not user.fingerprint):
            raise Conflict(why_taken(user))

    async def _http_key_new(self, call: Call[api.NewHttpKey]) -> api.NewHttpKeyResponse:
        request, actor = call.request, call.actor
        if not 0 <= request.requests_per_s <= REQUESTS_PER_S_MAX:
            raise InvalidArgument(f"a key may send 1 to {REQUESTS_PER_S_MAX} requests/s, or 0 for no limit")
        if not 0 <= request.ttl_ms <= KEY_TTL_MAX_MS:
            raise InvalidArgument("a key expires within 100 years: leave the expiry out for one that never does")
        check_rights(request.allow, request.models, names_apps=True)

        async def here(timeout_s: float) -> api.NewHttpKeyResponse:
            machine = self._coordinator.machine
            if request.models and not request.allow:
                machine.roster.require_version(OWN_KEYS_SINCE, "a key with models but without actions")
            self._check_apps(request.models, actor)
            expires_ms = request.ttl_ms and self._now_ms() + request.ttl_ms
            existing = machine.roster.user(request.user)
            role = request.role or (existing.role if existing is not None else Role.USER.value)
            text, key, secret_hash = make_key()
            record = TokenRecord(
                key,
                KEY_ROLE,
                secret_hash,
                expires_ms,
                user=request.user,
                requests_per_s=request.requests_per_s,
                allow=request.allow,
                models=request.models,
                names_apps=machine.roster.machine_version >= OWN_KEYS_SINCE,
            )
            command = AddKey(record, UserRecord(request.user, role, secrets.token_bytes(32)))
            await self._coordinator.propose_here(command, actor=actor, request=request.request, timeout_s=timeout_s)
            row = token_row(record, self._now_ms())
            return api.NewHttpKeyResponse(key, text, request.user, role, row.allow, row.models, row.expires)

        return await self._coordinator.respond_at_leader(api.HTTP_KEY_NEW, call, here)

    def _check_apps(self, names: tuple[str, ...], actor: Actor) -> None:
        """The gateway would refuse such a key at each request. Raises PermissionDenied."""
        machine = self._coordinator.machine
        for app in filter(None, map(machine.registry.find, names)):
            if app.runtime == WEB and not machine.configs.of(app.model).public and not owns(machine, actor, app.model):
                raise PermissionDenied(
                    f"{app.model} is a private app of {app.owner}: ask {app.owner} for a key, or to run "
                    f"`idunno owner share {app.model} --with {actor.name}`"
                )

    async def _ci_login_new(self, call: Call[api.NewCiLogin]) -> api.CiCertificate:
        here = partial(self.enrolment.certify_ci, call.request, call.actor)
        return await self._coordinator.respond_at_leader(api.CI_LOGIN_NEW, call, here)

    async def _token_list(self, call: Call[Empty]) -> api.TokenRows:
        machine = await self._coordinator.read(left_s(call))
        roster, now_ms = machine.roster, self._now_ms()
        shown = (one for one in roster.tokens() if call.actor.may(Role.ADMIN) or one.is_key_of(call.actor.name))
        return api.TokenRows([token_row(token, now_ms, roster.user(token.user)) for token in shown])

    async def _token_revoke(self, call: Call[api.ById]) -> Empty:
        return await self._revoke(RevokeToken(call.request.id), call)

    async def _users(self, call: Call[Empty]) -> api.UserRows:
        machine = await self._coordinator.read(left_s(call))
        return api.UserRows([user_row(user) for user in machine.roster.users()])

    async def _user_revoke(self, call: Call[api.RevokeName]) -> Empty:
        roster = (await self._coordinator.read(left_s(call))).roster
        if (user := roster.user(call.request.id)) is not None and not user.fingerprint:
            return Empty()  # it is revoked already
        return await self._revoke(RevokeUser(call.request.id, keep_name=True), call)

    async def _owned(self, call: Call[api.ByUser]) -> api.Owned:
        return await owned_by(await self._coordinator.read(left_s(call)), call.request.name)

    async def _revoke(self, command: RevokeToken | RevokeUser, call: Call[api.ById]) -> Empty:
        await self._coordinator.propose(command, actor=call.actor, request=call.request.request, timeout_s=left_s(call))
        return Empty()

    def _now_ms(self) -> int:
        return max(self._coordinator.machine.now_ms, self._coordinator.now_ms())
