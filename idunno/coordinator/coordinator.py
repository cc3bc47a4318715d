# The interface through which the rest of a node reads and changes metadata, whichever node leads.
#
# Rule 1: A command goes to the leader. While there is no leader, or the leader changes, the caller
#         waits for that event and tries again until its deadline.
# Rule 2: A command that may have happened is sent again only if a second time changes nothing
#         (`is_idempotent`). Then the state machine finds it by the id of its put, job or token, or
#         by the request id, or the command sets what is set already. If the second attempt is
#         refused, the first may still take effect.
# Rule 3: A caller that gives up reports what it waited for: NoQuorum when certainly nothing
#         happened, DeadlineExceeded when something may have.
# Rule 4: Below STATE_MACHINE_VERSION_FLOOR, commands wait for the one that raises the version.
from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Coroutine
from typing import Any, Final

import msgspec

from idunno.base.errors import (
    Conflict,
    ConnectionLost,
    DeadlineExceeded,
    Exhausted,
    IdunnoError,
    InternalError,
    NoQuorum,
    NotLeader,
    PermissionDenied,
    Unavailable,
    Unconfirmed,
    quorum_lost,
)
from idunno.base.ids import Index, NodeId, Term
from idunno.base.tasks import is_set_within
from idunno.consensus.driver import RaftDriver
from idunno.coordinator.alias_owners import check_aliases
from idunno.coordinator.messages import PROPOSE, READ_INDEX, Propose, Proposed, ReadIndex, ReadIndexResponse
from idunno.coordinator.ports import is_forwarded
from idunno.coordinator.read_rounds import ROUND_S, TRANSIENT_ERRORS, ReadRounds
from idunno.coordinator.state_machine import permissions
from idunno.coordinator.state_machine.machine import Applied, ClusterStateMachine
from idunno.coordinator.state_machine.schema import commands as c
from idunno.coordinator.state_machine.schema.dataset_commands import CompleteSplit
from idunno.coordinator.state_machine.schema.length_limits import check_lengths
from idunno.coordinator.state_machine.schema.names import is_task_output
from idunno.coordinator.state_machine.schema.records import STATE_MACHINE_VERSION_FLOOR
from idunno.coordinator.state_machine.schema.results import convert
from idunno.wire.attempts import Attempts
from idunno.wire.calls import Actor, Call, Method, Peers, left_s

PAUSE_MAX_S: Final = 0.5
"""The longest pause between attempts at a leader that does not respond. It ends as soon as another
leader is known."""
SAFE_TO_RETRY: Final = (NotLeader, NoQuorum, Unavailable)
"""Errors that guarantee that nothing happened, so a retry is safe."""

NEEDS_REQUEST_ID: Final = (c.DeleteFile, c.Deploy, c.Undeploy, c.Rollback, c.ForgetJob, c.RevokeUser, c.RemoveNode)
"""Commands that find their first attempt only by the request id. All others name what they make, or
set something that may be set twice."""


ADDS_CONTENT: Final = (c.BeginPut, c.PutSmall, c.Deploy, c.SubmitJob, c.SubmitRequest)
"""Commands that add file contents. They are refused while the disks of most voters are nearly full;
adding a node helps then."""
CREATES: Final = (*ADDS_CONTENT, c.AddNode, c.AddUser, c.AddToken)
"""Commands that create something. They are refused while the leader uses its log's reserve."""


def is_idempotent(command: c.Command, request: str) -> bool:
    """Whether this command, under this request id, may be proposed a second time when the result of
    the first attempt is unknown."""
    return bool(request) or not isinstance(command, NEEDS_REQUEST_ID)


def is_deferrable(command: c.Command) -> bool:
    """Whether this is a command that each task causes. A node that depends on one of these makes a
    consistent read first, so learners may get them late (decision 99)."""
    if isinstance(command, c.BeginPut):
        return is_task_output(command.name)
    return isinstance(command, c.CompleteTask | CompleteSplit)


class Coordinator:
    """`space_problem()` returns why the nodes have no space for new contents, or ""."""

    def __init__(
        self,
        driver: RaftDriver,
        machine: ClusterStateMachine,
        peers: Peers,
        me: NodeId,
        now_ms: Callable[[], int],
        space_problem: Callable[[], str] = str,
    ) -> None:
        self.driver, self.machine, self.me, self.now_ms = driver, machine, me, now_ms
        self._peers, self._space_problem = peers, space_problem
        self._leader_changed = asyncio.Event()
        # Calls to a leader that are in progress; each ends when another node leads.
        self._leader_calls: dict[asyncio.Timeout, NodeId] = {}
        self._rounds = ReadRounds(self._read_index)
        self._in_direct_read = False
        driver.on_leader.append(self._on_leader_change)

    async def close(self) -> None:
        """End the background work. Reads that wait fail with Unavailable."""
        await self._rounds.close()

    # -- writing -----------------------------------------------------------------------------------

    async def propose(
        self, command: c.Command, *, actor: Actor, request: str = "", timeout_s: float
    ) -> tuple[Any, int]:
        """Have a command applied on behalf of `actor`. Returns its result (results.py), and the
        number of nodes on which it is synced.

        Raises the state machine's error if it refused the command; NoQuorum (nothing happened),
        DeadlineExceeded or Unconfirmed (something may have).
        """

        def here(left_s: float) -> Awaitable[Proposed]:
            return self.propose_here(command, actor=actor, request=request, timeout_s=left_s)

        def there(leader: NodeId, left_s: float) -> Awaitable[Proposed]:
            self._check_floor(command)  # a leader of 0.8.0 does not
            sent = Propose(c.encode_command(command), request)
            return self._peers.to(leader).call(PROPOSE, sent, timeout_s=left_s, actor=actor)

        again = is_idempotent(command, request)
        response = await self._at_leader(PROPOSE.name, here, there, timeout_s=timeout_s, again=again, changes=True)
        result = response.result
        return result if isinstance(result, msgspec.Struct) else convert(type(command), result), response.copies

    async def propose_here(self, command: c.Command, *, actor: Actor, request: str, timeout_s: float) -> Proposed:
        """The leader's part of `propose`. The response's `result` is a struct here. Raises
        NotLeader too."""
        if self.driver.leader != self.me:
            raise NotLeader(f"{self.me} is not the leader; the leader is {self.driver.leader or 'not known'}")
        check_lengths(command, request)
        permissions.check_proposal(command, actor, self.machine)
        if isinstance(command, ADDS_CONTENT) and (why := self._space_problem()):
            raise Exhausted(why)
        if self.driver.short_of_space and isinstance(command, CREATES):
            raise Exhausted(
                f"the log's disk of the leader, {self.machine.roster.name(self.me)}, is full: "
                "only requests that free space are carried out; delete files, empty the trash "
                "(`idunno trash empty`), or free space on that disk"
            )
        try:
            self._check_against_state(command, actor)
        except PermissionDenied, Conflict, Unavailable:
            # This leader may be new, and its state machine may lag. Catch up before refusing, so
            # that the refusal is certainly right.
            end_s = _now_s() + timeout_s
            index = await self.driver.read_index(timeout_s)
            await self.driver.applied(index, _remaining_s(end_s))
            self._check_against_state(command, actor)
            timeout_s = _remaining_s(end_s)
        entry = c.Entry(c.FORMAT, max(0, self.now_ms()), actor.name, actor.role.value, request, command, actor.key)
        payload = c.encode_entry(entry)
        index, copies, applied = await self.driver.propose(payload, timeout_s, deferrable=is_deferrable(command))
        if not isinstance(applied, Applied):
            raise InternalError(f"entry {index} was applied by something that is not a state machine: {applied!r:.80}")
        if applied.error is not None:
            raise applied.error
        return Proposed(index, copies, applied.result)

    @property
    def is_below_floor(self) -> bool:
        """Also while this node has not yet applied the entry that has raised the version."""
        return self.machine.roster.machine_version < STATE_MACHINE_VERSION_FLOOR

    def _check_floor(self, command: c.Command) -> None:
        if self.is_below_floor and not isinstance(command, c.RaiseVersion):
            raise Unavailable(f"the cluster has not yet reached state machine version {STATE_MACHINE_VERSION_FLOOR}")

    def _check_against_state(self, command: c.Command, actor: Actor) -> None:
        self._check_floor(command)
        permissions.check(command, actor, self.machine)
        check_aliases(command, actor, self.machine)

    # -- reading -----------------------------------------------------------------------------------

    async def read(self, timeout_s: float) -> ClusterStateMachine:
        """This node's state machine, once it has everything acknowledged anywhere before this call.

        Raises NoQuorum, DeadlineExceeded. The state may change at the next await.
        """
        end_s = _now_s() + timeout_s
        index = await self._direct_read(timeout_s) if self.driver.is_leader and self._rounds.idle else None
        if index is None:
            index = await self._rounds.join(_remaining_s(end_s))
        await self.driver.applied(index, _remaining_s(end_s))
        return self.machine

    async def _direct_read(self, timeout_s: float) -> Index | None:
        """On the leader, a single reader skips the shared round and reads directly. That saves a
        task and two turns of the loop. Returns None if another reader does so already, or if the
        read failed with a transient error."""
        if self._in_direct_read:
            return None
        self._in_direct_read = True
        try:
            return await self.driver.read_index(min(timeout_s, ROUND_S))
        except TRANSIENT_ERRORS:
            return None
        finally:
            self._in_direct_read = False

    async def read_index_here(self, timeout_s: float) -> ReadIndexResponse:
        """The leader's part of a read: one round of heartbeats. Raises NotLeader, NoQuorum,
        DeadlineExceeded."""
        return ReadIndexResponse(await self.driver.read_index(timeout_s), self.driver.term)

    async def _read_index(self, timeout_s: float) -> Index:
        response = await self.ask_leader(READ_INDEX, ReadIndex(), self.read_index_here, timeout_s=timeout_s, again=True)
        return Index(response.index)

    # -- finding the leader ------------------------------------------------------------------------

    def ask_leader[Q: msgspec.Struct, A: msgspec.Struct](
        self,
        method: Method[Q, A],
        request: Q,
        here: Callable[[float], Awaitable[A]],
        *,
        timeout_s: float,
        actor: Actor | None = None,
        again: bool,
    ) -> Coroutine[Any, Any, A]:
        """Have the leader respond: with `here(timeout_s)` if it is this node, otherwise with a call
        of `method`.

        This waits for a leader, and follows it when it changes. `again`: the request is idempotent.
        A handler uses `respond_at_leader`. Raises the leader's error; NoQuorum (nothing happened),
        DeadlineExceeded or Unconfirmed (something may have).
        """

        def there(leader: NodeId, left_s: float) -> Awaitable[A]:
            return self._peers.to(leader).call(method, request, timeout_s=left_s, actor=actor)

        return self._at_leader(method.name, here, there, timeout_s=timeout_s, again=again, changes=method.changes)

    async def respond_at_leader[Q: msgspec.Struct, A: msgspec.Struct](
        self, method: Method[Q, A], call: Call[Q], here: Callable[[float], Awaitable[A]], request: Q | None = None
    ) -> A:
        """For a handler: have the leader respond with `here`, on behalf of the same actor. Use this
        only for calls that may be sent twice. `request` is sent to the leader instead.

        A call that another node has forwarded is not forwarded again. Raises NotLeader.
        """
        if is_forwarded(call):
            if self.driver.leader != self.me:
                raise NotLeader(f"{self.me} is not the leader")
            return await here(left_s(call))
        return await self.ask_leader(
            method, request or call.request, here, timeout_s=left_s(call), actor=call.actor, again=True
        )

    async def _at_leader[A: msgspec.Struct](
        self,
        what: str,
        here: Callable[[float], Awaitable[A]],
        there: Callable[[NodeId, float], Awaitable[A]],
        *,
        timeout_s: float,
        again: bool,
        changes: bool,
    ) -> A:
        """See `ask_leader`; `there(leader, timeout_s)` calls another node."""
        end_s = _now_s() + timeout_s
        leader: NodeId | None = None

        async def pause(seconds: float) -> None:
            if self.driver.leader == leader:  # otherwise call the new one at once, or wait for it
                await is_set_within(self._leader_changed, seconds)

        attempts = Attempts(what, lambda: end_s - _now_s(), changes=changes, pause=pause, pause_max_s=PAUSE_MAX_S)
        async for rest_s in attempts:
            leader = self.driver.leader
            try:
                if leader == self.me:
                    return await here(rest_s)
                if leader is None:
                    await is_set_within(self._leader_changed, rest_s)
                elif again:
                    return await self._while_led_by(leader, there(leader, rest_s))
                else:
                    return await there(leader, rest_s)
            except IdunnoError as error:
                passes = again if isinstance(error, Unconfirmed) else isinstance(error, SAFE_TO_RETRY)
                attempts.failed(error, passes=passes)
        if attempts.last is None:  # nothing was sent
            raise quorum_lost("no leader is known: too few voters are up, or one is being elected; see `idunno status`")
        text = f"{what} did not finish within {timeout_s:g} s: {attempts.last}; see `idunno status`"
        for node in self.machine.roster.nodes():  # consensus knows only their ids
            text = text.replace(node.node, node.name)
        raise DeadlineExceeded(text) if attempts.unsure else quorum_lost(text)

    async def _while_led_by[A: msgspec.Struct](self, leader: NodeId, call: Awaitable[A]) -> A:
        """The call's response. Raises ConnectionLost as soon as another node is known to lead,
        because a frozen leader never responds."""
        # A change of leader ends this timeout. To wait for call and change in tasks of their own
        # would cost a tenth of a put's time.
        limit = asyncio.timeout(None)
        self._leader_calls[limit] = leader
        try:
            async with limit:
                return await call
        except TimeoutError:
            if not limit.expired():
                raise
            raise ConnectionLost(f"{leader} lost the leadership before it responded") from None
        finally:
            self._leader_calls.pop(limit, None)

    def _on_leader_change(self, leader: NodeId | None, term: Term) -> None:
        self._leader_changed.set()
        self._leader_changed = asyncio.Event()
        # Use the present leader, not the argument: the leader may have changed again since, back to
        # a node that is being called by now.
        present = self.driver.leader
        for limit in [limit for limit, sent in self._leader_calls.items() if present not in (sent, None)]:
            del self._leader_calls[limit]  # a timeout can end only once
            limit.reschedule(_now_s())


def _now_s() -> float:
    return asyncio.get_running_loop().time()


def _remaining_s(end_s: float) -> float:
    return max(0.001, end_s - _now_s())
