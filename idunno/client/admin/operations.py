# Client methods about the cluster itself: members, status, tokens,
# users, logs.
from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterator, Mapping, Sequence
from datetime import datetime, timedelta
from typing import Final

import msgspec

from idunno.base.errors import DecodeError, InvalidArgument, NotFound
from idunno.base.ids import begun_by, check_label, check_no_login
from idunno.base.text import some_of
from idunno.base.times import age_ms, parse_until
from idunno.client.connection.base import Base, Deadline, log, new_request
from idunno.coordinator.api import (
    CI_LOGIN_NEW,
    CLOCK,
    HTTP_KEY_NEW,
    MEMBER_EVENTS,
    MEMBERS,
    NODE_LEAVE,
    NODE_PAUSE,
    NODE_REMOVE,
    NODE_RESUME,
    OWNED,
    REQUESTS_PER_S,
    SET_CLOCK,
    STATUS,
    TOKEN_LIST,
    TOKEN_NEW,
    TOKEN_REVOKE,
    UPGRADE,
    UPGRADE_CHECK,
    USER_REVOKE,
    USERS,
    ById,
    ByUser,
    ClockResponse,
    GoneNode,
    LeaveNode,
    Member,
    MemberEvent,
    Members,
    MembersResponse,
    NewCiLogin,
    NewCiLoginResponse,
    NewHttpKey,
    NewHttpKeyResponse,
    NewToken,
    NewTokenResponse,
    NodePause,
    Owned,
    PauseNode,
    RemoveDead,
    ResumeNode,
    Revocation,
    RevokeName,
    SetClock,
    Status,
    StatusResponse,
    TokenRow,
    Upgrade,
    UpgradeResponse,
    UserRow,
)
from idunno.features.owners.api import DEPARTURE
from idunno.features.schedules.api import SCHEDULES
from idunno.grep.by_time import by_time as merged
from idunno.grep.messages import QUERY, QUERY_FILES, Line, LineBatch, Query, QueryResponse
from idunno.wire.calls import Empty

LEAVE_S: Final = 3_600.0
"""The timeout for a node to leave. All its copies are moved meanwhile: 180 GB at 50 MB/s."""
GREP_S: Final = 300.0
"""The timeout for a search over all logs. Their size is bounded, so minutes are plenty."""
TOKEN_ROLES: Final = ("node", "admin", "user", "reader")


class Matches(QueryResponse, frozen=True, kw_only=True):
    """The result of a search. It iterates over the lines, and has their number for each node."""

    matches: list[Line]  # empty when the lines were given to `heard`

    def __iter__(self) -> Iterator[Line]:
        return iter(self.matches)

    def __len__(self) -> int:
        return len(self.matches)


class Operations(Base):
    _nodes: Mapping[str, int] = {}
    """The number of members in each state, as last seen by this client."""
    _scheduler: str | None = None

    async def members(self) -> list[Member]:
        """List the nodes and their states, as the connected node sees them.

        >>> [row.name for row in await cluster.members() if row.state == "active"]
        """
        return (await self._list_members(self._deadline())).members

    async def _list_members(self, deadline: Deadline, *, states_only: bool = False) -> MembersResponse:
        response = await self._call(MEMBERS, Members(states_only), deadline)
        found = response.members
        self._nodes = Counter(member.state for member in found)
        self._scheduler = next((member.name for member in found if member.role == "scheduler"), None)
        return response

    async def member_events(self) -> list[MemberEvent]:
        """List the recent state changes of nodes, as the connected node saw them.

        >>> await cluster.member_events()
        """
        return (await self._call(MEMBER_EVENTS, Empty())).events

    async def status(self) -> StatusResponse:
        """Return the cluster's health, the reason if it is unhealthy, and summary counts.

        >>> (await cluster.status()).healthy
        """
        response = await self._call(STATUS, Status())
        self._nodes, self._scheduler = response.members, response.scheduler
        return response

    async def new_token(self, role: str, *, ttl_s: int = 86_400, name: str = "") -> NewTokenResponse:
        """Create a token: for role "node" to join, for "admin", "user" and "reader" to log in.

        It is valid for `ttl_s` seconds, for any number of nodes or for one login. With `name`, only
        that user can log in with it, also if a restore has reserved the name. The secret is
        returned only once. Raises InvalidArgument.

        >>> (await cluster.new_token("user", ttl_s=3_600)).token
        """
        if role not in TOKEN_ROLES:
            raise InvalidArgument(f"there are no tokens for the role {role!r}: choose one of {', '.join(TOKEN_ROLES)}")
        return await self._call(TOKEN_NEW, NewToken(role, ttl_s, new_request(), name))

    async def new_http_key(
        self,
        user: str,
        *,
        role: str = "",
        requests_per_s: int = REQUESTS_PER_S,
        allow: str | Sequence[str] | None = None,
        models: str | Sequence[str] | None = None,
        expires: str | float | timedelta | None = None,
    ) -> NewHttpKeyResponse:
        """Create an HTTP API key for `user` (see `idunno docs access`).

        Users create keys in their own name. An admin may name anyone, and a new name becomes a user
        with `role` (default: "user"). The key has all rights of that user, or only the actions in
        `allow` (predict, jobs, feedback, metrics) for the names and patterns in `models`. It opens
        another user's private app only if an admin has named that in `models`. `expires` is its
        lifetime, as "90d" or in seconds. `requests_per_s` is its rate limit on each node; 0 means
        no limit. The secret is returned only once. Raises InvalidArgument, PermissionDenied,
        Conflict.

        >>> (await cluster.new_http_key("web-shop")).token
        >>> await cluster.new_http_key("shop", allow="predict", models="churn", expires="90d")
        """
        actions, names = (tuple(dict.fromkeys([x] if isinstance(x, str) else x or ())) for x in (allow, models))
        if (allow is not None and not actions) or (models is not None and not names):
            raise InvalidArgument(
                "`allow` or `models` is empty: fill both, or leave both out for a key with all rights"
            )
        ttl_ms = 0 if expires is None else age_ms(expires)
        request = NewHttpKey(user, new_request(), role, requests_per_s, actions, names, ttl_ms)
        return await self._change_routes(HTTP_KEY_NEW, request)

    async def new_ci_login(self, user: str, *, models: str | Sequence[str] = ()) -> NewCiLoginResponse:
        """Create a value for $IDUNNO_LOGIN, with which any number of machines act as `user`.

        The user is created for CI, and becomes a co-owner of `models`: see `idunno docs ci`. The
        value is returned only once, as `token`. Raises InvalidArgument, Conflict.

        >>> (await cluster.new_ci_login("ci", models=["api", "page"])).token
        """
        from idunno.client.connection.ci_login import CiLogin
        from idunno.wire.certificates import make_key_and_csr

        names = tuple(dict.fromkeys([models] if isinstance(models, str) else models))
        key_pem, csr_pem = make_key_and_csr(check_label("user", user))
        signed = await self._change_routes(CI_LOGIN_NEW, NewCiLogin(user, names, csr_pem, new_request()))
        place, addresses = self.session.place, signed.addresses
        if place.login is not None and place.where not in addresses:  # behind NAT, only this one may work
            addresses = [place.where, *addresses]
        login = CiLogin(user, tuple(addresses), signed.ca_pem, signed.certificate_pem, key_pem)
        return NewCiLoginResponse(signed.id, login.text(), user, addresses, signed.notes)

    async def tokens(self) -> list[TokenRow]:
        """List the tokens and API keys, without their secrets. Users see the keys in their name.

        >>> await cluster.tokens()
        """
        return (await self._call(TOKEN_LIST, Empty())).tokens

    async def revoke_token(self, token_id: str) -> str:
        """Revoke a token, API key or login for CI, and return its full id.

        Nodes and users that have already used a token keep their access. With a login for CI, the
        keys that its user has created end too. A prefix of the id is enough. Raises NotFound,
        PermissionDenied, or InvalidArgument if the prefix is ambiguous.

        >>> await cluster.revoke_token("5f3a9c")
        """
        check_no_login("the id", token_id)
        ids = [row.id for row in await self.tokens()]
        whole = (token_id if token_id in ids else begun_by(token_id, ids, "token")) or token_id
        await self._change_routes(TOKEN_REVOKE, ById(whole, new_request()))
        return whole

    async def users(self) -> list[UserRow]:
        """List the users, and the names that are revoked or reserved.

        >>> [row.name for row in await cluster.users()]
        """
        return (await self._call(USERS, Empty())).users

    async def revoke_user(self, name: str, *, yes: bool = False, dry_run: bool = False) -> Revocation:
        """Revoke a user's certificate and HTTP keys, and close the user's connections.

        The name is never used again, and keeps what it owns until `transfer`. If a version would
        stop, this needs `yes`. With `dry_run`, nothing changes. The response lists the versions
        that stop, and those that keep the user's secrets. Raises NotFound, Conflict.

        >>> (await cluster.revoke_user("alice")).owns
        """
        state = next((row.state for row in await self.users() if row.name == name), None)
        if state is None:
            raise NotFound(f"there is no user {name[:80]}; see `idunno users`")
        owns = await self._call(OWNED, ByUser(name))
        schedules = (await self._call(SCHEDULES, Empty())).schedules
        owns = msgspec.structs.replace(owns, schedules=[info.name for info in schedules if info.owner == name])
        versions = await self._call(DEPARTURE, ByUser(name))
        done = Revocation(name, state != "revoked", owns, versions.keeps, versions.ends)
        if done.changed and not dry_run:
            if done.ends:
                first = f"to avoid that, first run `idunno owner transfer --all-of {name} --to USER`"
                self._confirm(f"stop {'; '.join(done.ends)} ({first})", yes=yes)
            await self._change_routes(USER_REVOKE, RevokeName(name, new_request(), keep_name=True))
            for text in done.ends:
                log.warning("this stops %s", text)
            if stopped := [info.name for info in schedules if info.runs_as == name]:
                log.warning(
                    "these schedules run as %s, and fail until they are transferred or accepted (`idunno schedule accept`): %s",
                    name,
                    some_of(stopped),
                )
        return done

    async def leave(self, node: str, *, yes: bool = False) -> GoneNode:
        """Decommission a node, and wait until its copies are on other nodes.

        It needs `yes` if an app would lose files outside a volume, or get other absolute paths.
        Raises NotFound, Conflict.

        >>> (await cluster.leave("n3")).text
        """
        from idunno.client.admin.departures import confirm_leaving
        from idunno.features.stops.client import reporting_kills

        await confirm_leaving(self, node, await self.members(), yes=yes)
        async with reporting_kills(self, "", log.warning):
            return await self._call(NODE_LEAVE, LeaveNode(node, new_request()), self._deadline(LEAVE_S))

    async def remove(self, node: str, *, yes: bool = False) -> GoneNode:
        """Remove a node that is permanently down from the cluster.

        It needs `yes` if the node may have the last copy of a file, or the latest writes to a
        volume. Raises NotFound, Conflict (also if the node is up).

        >>> await cluster.remove("n3")
        """
        from idunno.client.admin.departures import confirm_removal

        if not yes:
            await confirm_removal(self, node, await self.members())
        return await self._call(NODE_REMOVE, RemoveDead(node, new_request()))

    async def pause(self, node: str, until: str | datetime | timedelta | None = None) -> NodePause:
        """Stop assigning tasks to a node, until the given time or until `resume`.

        Its running tasks finish, and it still serves files. As a string, `until` is a time in this
        machine's time zone ("18:00", "2026-12-24 08:00") or a duration ("2h"). Raises NotFound,
        InvalidArgument.

        >>> (await cluster.pause("n3", "2h")).until
        """
        try:
            end = parse_until(until, datetime.now().astimezone()) if isinstance(until, str) else until
        except ValueError as error:
            raise InvalidArgument(str(error)) from None
        until_ms = for_ms = 0
        if isinstance(end, timedelta):
            for_ms = round(end.total_seconds() * 1000)
        elif end is not None:
            until_ms = round(end.timestamp() * 1000)
        if end is not None and max(until_ms, for_ms) <= 0:
            raise InvalidArgument(f"{until} is in the past: a pause must end later than now")
        return await self._call(NODE_PAUSE, PauseNode(node, new_request(), until_ms, for_ms))

    async def resume(self, node: str) -> NodePause:
        """Assign tasks to a paused node again; other nodes are unaffected. Raises NotFound.

        >>> await cluster.resume("n3")
        """
        return await self._call(NODE_RESUME, ResumeNode(node, new_request()))

    async def upgrade(self, *, check: bool = False) -> UpgradeResponse:
        """Raise the state machine version to the newest that all nodes support.

        With `check`, only report whether that is possible. Raises Conflict with the nodes that are
        not ready.

        >>> (await cluster.upgrade(check=True)).ready
        """
        return await self._call(UPGRADE_CHECK if check else UPGRADE, Upgrade(check, new_request()))

    async def clock(self, *, fix: bool = False) -> ClockResponse:
        """Compare the cluster's time with the nodes' clocks.

        If the cluster's time is ahead, `fix` sets it back to the clocks.

        >>> (await cluster.clock()).why
        """
        if fix:
            return await self._call(SET_CLOCK, SetClock(new_request()))
        return await self._call(CLOCK, Empty())

    async def grep(
        self,
        pattern: str,
        heard: Callable[[list[Line]], None] | None = None,
        *,
        ignore_case: bool = False,
        invert: bool = False,
        count_only: bool = False,
        before: int = 0,
        after: int = 0,
        since_ms: int | None = None,
        until_ms: int | None = None,
        level: str = "",
        nodes: Sequence[str] = (),
        limit: int = 10_000,
        by_time: bool = False,
        files: str = "",
    ) -> Matches:
        """Search the logs of all nodes for a regular expression.

        The result iterates over the lines. If the callback `heard` is given, it receives lists of
        lines as they arrive, and the result has only the counts. `before` and `after` add context
        lines. `since_ms` and `until_ms` (ms since 1970), `level` and `nodes` narrow the search.
        `limit` bounds the lines per node. Lines marked `gone` come from the log copy of an
        unreachable node. `by_time` merges the lines by time after all have arrived. `files` (admins
        only) is a glob of files to search instead. Raises InvalidArgument, PermissionDenied.

        >>> for line in await cluster.grep("leader", since_ms=1_790_000_000_000):
        ...     print(line.node, line.text)
        """
        query = Query(
            pattern=pattern,
            ignore_case=ignore_case,
            invert=invert,
            count_only=count_only,
            before=before,
            after=after,
            since_ms=since_ms,
            until_ms=until_ms,
            level=level,
            nodes=list(nodes),
            limit=limit,
            files=files,
        )
        deadline = self._deadline(GREP_S)
        matches: list[Line] = []
        async with self.session.open(
            QUERY_FILES if files else QUERY, query, timeout_s=deadline.left_s("grep")
        ) as stream:
            while (item := await stream.receive()) is not None:
                try:
                    batch = msgspec.msgpack.decode(item.note, type=LineBatch)
                except msgspec.MsgspecError as error:
                    raise DecodeError(
                        f"{len(item.note)} bytes of grep's response are not valid lines: {error}"
                    ) from error
                (matches.extend if by_time or heard is None else heard)(batch.lines)
            response = await stream.response()
        if by_time:
            matches = merged(matches)
            if heard is not None:
                heard(matches)
        return Matches(**msgspec.structs.asdict(response), matches=matches if heard is None else [])


def owned_in_words(owned: Owned) -> str:
    names = (("model", owned.models), ("application", owned.applications), ("schedule", owned.schedules))
    parts = [f"the {kind}{'s' * (len(some) > 1)} {some_of(some)}" for kind, some in names if some]
    counts = (("file", owned.files), ("job", owned.jobs))
    parts += [f"{count:,} {kind}{'s' * (count > 1)}" for kind, count in counts if count]
    return "; ".join(parts) or "nothing"
