# The failure detector on a UDP socket.
#
# Rule 1: this file moves datagrams, sets one timer, and decides nothing: swim.py decides. What goes
#         over TCP is in tcp_fallback.py.
# Rule 2: a datagram is counted and dropped if it cannot be opened or decoded, does not fit, or
#         comes too fast from one source. Nothing in a datagram can raise an exception out of this
#         file, and no datagram gets a response before it is authenticated.
# Rule 3: sending never waits. A host name is looked up in the background and remembered. A datagram
#         that cannot be sent is counted.
from __future__ import annotations

import asyncio
import logging
import random
import socket
from collections import Counter, deque
from collections.abc import Callable, Iterable
from functools import partial
from typing import Final, Protocol

from msgspec.structs import replace

from idunno.base.errors import WHEN_NO_PORT, DecodeError, Unavailable
from idunno.base.ids import NodeId
from idunno.base.os_errors import reason
from idunno.base.tasks import abandon
from idunno.membership.core.clocks import recent_clocks
from idunno.membership.core.config import SwimConfig
from idunno.membership.core.events import (
    Announce,
    Announced,
    Changed,
    Doubt,
    Event,
    Exchange,
    Forget,
    Input,
    MemberView,
    NotExchanged,
    ProbeTcp,
    Received,
    Seed,
    Seeds,
    Self,
    Send,
    TcpProbed,
    Tick,
)
from idunno.membership.core.messages import State, WholeList, decode, decode_list, encode
from idunno.membership.core.swim import Swim
from idunno.membership.tcp_fallback import ExchangeBytes, Talks, TcpProbe
from idunno.wire.listening.sockets import open_udp
from idunno.wire.sealed_datagrams import DATAGRAM_BYTES_MAX

log = logging.getLogger("idunno.membership")

SOURCE_RATE_MAX: Final = 500
"""Datagrams per second from one source; as many may come at once. In a stormy ring of 100, a member
sends another one 60."""
SOURCES_MAX: Final = 4_096
"""How many sources have their rate kept. When there are more, all are forgotten at once and begin
again."""
IP_UDP_BYTES: Final = 28
"""The headers of IPv4 and UDP, so that `sent-bytes` is what the network carries."""
LOOKUPS_MAX: Final = 1_024
LOOKUP_AGAIN_S: Final = 5.0
"""A name that was not found is looked up again after this time."""
LOOKUP_TTL_S: Final = 60.0
"""How long a host name's address is used while its member responds and keeps its state."""

EVENTS_MAX: Final = 1_024
"""How many events are kept for `idunno members --events`. The log has all of them."""


class MemberAddress(Protocol):
    """A member as the roster or an introducer's response names it."""

    @property
    def node(self) -> NodeId: ...
    @property
    def name(self) -> str: ...
    @property
    def address(self) -> str: ...


def split_address(address: str) -> tuple[str, int]:
    """Split "host:port" in two, without the brackets of an IPv6 host. Raises DecodeError."""
    host, _, port = address.rpartition(":")
    if not host or not port.isascii() or not port.isdigit() or not 0 < int(port) < 65_536:
        raise DecodeError(f"{address!r} is not of the form HOST:PORT")
    return host.removeprefix("[").removesuffix("]"), int(port)


def join_address(host: str, port: int) -> str:
    return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"


class SourceRates:
    """How much each source may send: a bucket of one second's worth."""

    def __init__(self) -> None:
        # source -> (left, when it was).
        self._buckets: dict[tuple[str, int], tuple[float, float]] = {}

    def take(self, source: tuple[str, int], now_s: float) -> bool:
        left, then_s = self._buckets.get(source, (float(SOURCE_RATE_MAX), now_s))
        left = min(float(SOURCE_RATE_MAX), left + (now_s - then_s) * SOURCE_RATE_MAX)
        if source not in self._buckets and len(self._buckets) >= SOURCES_MAX:
            self._buckets.clear()
        self._buckets[source] = (left - 1.0 if left >= 1.0 else left, now_s)
        return left >= 1.0


class Membership:
    """One node's view of which members are alive.

    `seal` and `open` are those of wire/sealed_datagrams.py. `open` returns (sender, boot, payload)
    or raises DecodeError. `allowed` says which nodes are in the roster. `now_ms` is the wall clock,
    and only for display (`since_ms`, skew). All decisions use the loop's own time. `tcp_probe` and
    `exchange` carry the two things that go over TCP (tcp_fallback.py). Both are optional.
    """

    def __init__(
        self,
        me: Self,
        config: SwimConfig,
        rng: random.Random,
        seal: Callable[[bytes], bytes],
        open: Callable[[bytes], tuple[NodeId, int, bytes]],
        allowed: Callable[[NodeId], bool],
        now_ms: Callable[[], int],
        *,
        tcp_probe: TcpProbe | None = None,
        exchange: ExchangeBytes | None = None,
    ) -> None:
        self.me = me
        self._core = Swim(me, config, rng, allowed)
        self._seal, self._open, self._wall_ms = seal, open, now_ms
        self._counts: Counter[str] = Counter()
        self._rates = SourceRates()
        self._talks = Talks(tcp_probe, exchange)
        self._events: deque[Event] = deque(maxlen=EVENTS_MAX)
        self.overhear: Callable[[bytes], None] | None = None
        """It gets the datagrams without a member's seal, such as those of a test of links."""
        self._subscribers: list[Callable[[Changed], None]] = []
        self._loop: asyncio.AbstractEventLoop | None = None
        self._transport: asyncio.DatagramTransport | None = None
        self._ipv6 = False  # the socket's family
        self._timer: asyncio.TimerHandle | None = None
        self._timer_ms: int | None = None
        self._closed: asyncio.Future[None]  # set by start()
        self._announced: asyncio.Future[Announced] | None = None
        # "host:port" -> (where to send, or None if its name was not found; until when that counts)
        self._addresses: dict[str, tuple[tuple[str, int] | None, float]] = {}
        self._lookups: dict[str, asyncio.Task[None]] = {}
        self._waiting_seeds: tuple[Seed, ...] = ()
        self.paused = False  # the transport's write buffer is full

    # -- life --------------------------------------------------------------------------------------

    async def start(self, host: str, port: int) -> None:
        """Listen on `host`:`port` and begin. Raises Unavailable if the port is not available."""
        loop = self._loop = asyncio.get_running_loop()
        self._closed = loop.create_future()
        try:
            transport, _ = await open_udp(lambda: _Endpoint(self), host, port)
        except OSError as error:
            raise Unavailable(
                f"cannot listen on UDP {join_address(host, port)}: {reason(error)}; another node "
                f"may be running there: {WHEN_NO_PORT}"
            ) from error
        self._transport, made = transport, transport.get_extra_info("socket")
        self._ipv6 = made is not None and made.family == socket.AF_INET6
        log.info("membership started", extra={"address": self.me.address, "boot": self.me.boot})
        self._feed(Seeds(self._waiting_seeds))
        self._waiting_seeds = ()

    async def stop(self) -> None:
        """Close the socket. The others are not told: see announce_stopped."""
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        await abandon(*self._lookups.values())
        await self._talks.stop()
        if self._transport is not None:
            transport, self._transport = self._transport, None
            transport.close()
            await self._closed  # the port is free when stop() returns
        if self._announced is not None and not self._announced.done():
            self._announced.set_result(Announced(0, 0))

    # -- what the node says ------------------------------------------------------------------------

    def seeds(self, members: Iterable[MemberAddress]) -> None:
        """Members to know of: the whole roster, at the start and after each change of it, or an
        introducer's response."""
        seeds = tuple(Seed(member.node, member.name, member.address) for member in members)
        if self._transport is None:
            self._waiting_seeds = seeds
        else:
            self._feed(Seeds(seeds))

    def forget(self, node: NodeId) -> None:
        """The node was removed from the roster."""
        self._waiting_seeds = tuple(seed for seed in self._waiting_seeds if seed.node != node)
        if self._transport is not None:
            self._feed(Forget(node))

    def doubt(self, node: NodeId) -> None:
        """A connection to the node was lost, or it does not respond. It is probed now instead of at
        its turn."""
        if self._transport is not None:
            self._feed(Doubt(node))

    def exchanged(self, sender: NodeId, payload: bytes) -> bytes:
        """The other side of `exchange`. It takes the list of `sender`, which its certificate names,
        and returns ours.

        Raises DecodeError if the payload is not a list, and Unavailable if membership is not
        started.
        """
        theirs = decode_list(payload)
        if self._transport is None:
            raise Unavailable(f"membership of {self.me.name} is not running: try again")
        self._hear_list(sender, theirs)
        return encode(self._core.whole_list())

    async def announce_stopped(self) -> None:
        """Tell some members that this one stops on purpose. Returns when they have responded, after
        1 s at most."""
        await self._announce(State.STOPPED)

    def subscribe(self, callback: Callable[[Changed], None]) -> None:
        """Call `callback` for every change of a member's state, in order. An exception in a
        callback is logged."""
        self._subscribers.append(callback)

    def view(self) -> list[MemberView]:
        """All members, this one included, sorted by id. `since_ms` is by the wall clock."""
        if self._loop is None:
            return self._core.view()
        ahead_ms = self._wall_ms() - self._now_ms()
        return [replace(view, since_ms=view.since_ms + ahead_ms) for view in self._core.view()]

    def events(self) -> list[Event]:
        """The last changes of members' states, the oldest first, at most EVENTS_MAX."""
        return list(self._events)

    def skew(self) -> dict[NodeId, int]:
        """Each member's wall clock minus this node's, in ms, as estimated from its responses. Only
        members that this node has probed are in it."""
        return self._core.skew()

    def clocks(self) -> list[int]:
        """What the wall clocks show now, in ms: first this node's, then those of members that
        responded lately."""
        others = recent_clocks(self._core.members.values(), self._now_ms()) if self._loop is not None else []
        return [self._wall_ms(), *others]

    @property
    def counters(self) -> dict[str, int]:
        """What has happened so far, by fixed names: dropped datagrams by cause, events by kind,
        refutations, late timers."""
        return dict(self._counts + self._core.counters)

    # -- driving the core --------------------------------------------------------------------------

    def _now_ms(self) -> int:
        assert self._loop is not None
        return int(self._loop.time() * 1000)

    def _feed(self, event: Input) -> None:
        for output in self._core.handle(event, self._now_ms(), self._wall_ms()):
            match output:
                case Send(address, message):
                    self._send(address, encode(message))
                case Changed():
                    self._expire(output.member.address)
                    self._tell(output)
                case ProbeTcp(node, address, seq, timeout_ms):
                    self._expire(address)
                    self._talks.probe(node, timeout_ms, partial(self._feed_if_open, TcpProbed(node, seq)))
                case Exchange(node):
                    failed = partial(self._feed_if_open, NotExchanged(node))
                    self._talks.exchange(node, self._core.whole_list(), partial(self._hear_list, node), failed)
                case Announced():
                    if self._announced is not None and not self._announced.done():
                        self._announced.set_result(output)
        self._set_timer()

    def _feed_if_open(self, event: Input) -> None:
        if self._transport is not None:
            self._feed(event)

    def _hear_list(self, sender: NodeId, theirs: WholeList) -> None:
        self._feed_if_open(Received(sender, theirs.boot, theirs.address, theirs))

    def _set_timer(self) -> None:
        due_ms = self._core.due_ms()
        if due_ms == self._timer_ms or self._loop is None:
            return
        if self._timer is not None:
            self._timer.cancel()
        self._timer_ms = due_ms
        # One millisecond more, so that the loop's rounding never fires the timer just before the
        # time.
        self._timer = None if due_ms is None else self._loop.call_at((due_ms + 1) / 1000, self._tick)

    def _tick(self) -> None:
        self._timer = self._timer_ms = None
        self._feed(Tick())

    async def _announce(self, state: State) -> None:
        if self._transport is None:
            return
        assert self._loop is not None
        self._announced = self._loop.create_future()
        self._feed(Announce(state))
        # At most announce_ms: the core's own timer ends it, and so does stop().
        done = await self._announced
        log.info(
            "told the other members that this node ends",
            extra={"state": state.value, "told": done.told, "answered": done.answered},
        )

    def _tell(self, change: Changed) -> None:
        accuser = self._core.book.name(change.accuser) if change.accuser else ""
        fields = {
            "member": change.member.name,
            "node_id": change.member.node,
            "event": change.kind,
            "old": change.old.value,
            "new": change.new.value,
            "reason": change.reason,
            "accuser": accuser,
        }
        log.log(logging.WARNING if change.new in _BAD else logging.INFO, "member changed", extra=fields)
        wall_ms = self._wall_ms()
        since_ms = change.member.since_ms + wall_ms - self._now_ms()
        member = change.member
        self._events.append(Event(wall_ms, change.kind, member.node, member.name, change.reason, accuser))
        self._counts[f"event-{change.kind}"] += 1
        told = replace(change, member=replace(member, since_ms=since_ms))
        for callback in self._subscribers:
            try:
                callback(told)
            except Exception:  # a subscriber's bug must not stop the detector
                log.exception("a subscriber of membership failed", extra=fields)

    # -- datagrams ---------------------------------------------------------------------------------

    def closed(self, error: Exception | None) -> None:
        if error is not None:
            log.error("membership socket lost", extra={"error": str(error)})
        if not self._closed.done():
            self._closed.set_result(None)

    def received(self, datagram: bytes, source: tuple[str, int]) -> None:
        """One datagram from the socket."""
        assert self._loop is not None
        if self._transport is None:
            return
        if not self._rates.take(source, self._loop.time()):
            self._counts["dropped-too-fast"] += 1
            return
        if len(datagram) > DATAGRAM_BYTES_MAX:
            self._counts["dropped-too-long"] += 1
            return
        try:
            sender, boot, payload = self._open(datagram)
        except DecodeError:
            self._counts["dropped-not-opened"] += 1
            if self.overhear is not None:
                self.overhear(datagram)
            return
        try:
            message = decode(payload)
        except DecodeError:
            self._counts["dropped-not-decoded"] += 1
            return
        self._counts["received"] += 1
        self._feed(Received(sender, boot, join_address(*source), message))

    def _send(self, address: str, payload: bytes) -> None:
        where = self._where(address, payload)
        if where is not None:
            self._write(payload, where)

    def _write(self, payload: bytes, where: tuple[str, int]) -> None:
        if self._transport is None or self._transport.is_closing():
            return
        # The socket takes nothing. What would leave after all that the loop holds already is too
        # old to be of use.
        if self.paused:
            self._counts["dropped-not-sent"] += 1
            return
        datagram = self._seal(payload)
        self._counts["sent"] += 1
        self._counts["sent-bytes"] += len(datagram) + IP_UDP_BYTES
        try:
            self._transport.sendto(datagram, where)
        except (OSError, ValueError) as error:
            # ValueError: an address of another family than the socket's.
            self._counts["dropped-not-sent"] += 1
            log.debug("datagram not sent", extra={"to": where[0], "error": str(error)})

    def _where(self, address: str, payload: bytes) -> tuple[str, int] | None:
        """Where to send. None: there is no address, or the host name is being looked up, and the
        datagram is sent after that."""
        assert self._loop is not None
        known = self._addresses.get(address)
        if known is not None and (known[1] == float("inf") or known[1] > self._loop.time()):
            if known[0] is None:
                self._counts["dropped-no-address"] += 1
            return known[0]
        try:
            host, port = split_address(address)
        except DecodeError:
            self._counts["dropped-no-address"] += 1
            return None
        if len(self._addresses) >= LOOKUPS_MAX:
            self._addresses.clear()
        if _is_numeric(host):
            if self._ipv6 and ":" not in host:
                host = f"::ffff:{host}"  # how a socket of IPv6 names an address of IPv4
            self._addresses[address] = ((host, port), float("inf"))
            return host, port
        if address not in self._lookups and len(self._lookups) < LOOKUPS_MAX:
            self._lookups[address] = self._loop.create_task(self._look_up(address, host, port, payload))
        # While a name is looked up again, the old address still serves.
        return known[0] if known is not None else None

    def _expire(self, address: str) -> None:
        """Look the name up again at its next use: the member may have moved, as a pod does whenever
        it is replaced."""
        where, until_s = self._addresses.get(address, (None, 0.0))
        if where is not None and until_s != float("inf"):
            self._addresses[address] = (where, 0.0)

    async def _look_up(self, address: str, host: str, port: int, payload: bytes) -> None:
        loop = asyncio.get_running_loop()
        family = socket.AF_INET6 if self._ipv6 else socket.AF_INET
        before = self._addresses[address][0] if address in self._addresses else None
        try:
            async with asyncio.timeout(5.0):  # the resolver's own time limit is 5 s for each server
                found = await loop.getaddrinfo(host, port, family=family, flags=socket.AI_V4MAPPED)
            where = (str(found[0][4][0]), port)
            self._addresses[address] = (where, loop.time() + LOOKUP_TTL_S)
            if where != before:
                self._write(payload, where)
        except (OSError, TimeoutError, UnicodeError) as error:
            # UnicodeError: it is not a host name.
            self._counts["dropped-no-address"] += 1
            # News go out ten times a second. Without a pause each of them would look the name up
            # again, and log that again.
            self._addresses[address] = (before, loop.time() + LOOKUP_AGAIN_S)
            log.warning("host name not found", extra={"address": address, "error": str(error) or "timed out"})
        finally:
            del self._lookups[address]


_BAD: Final = frozenset({State.SUSPICIOUS, State.FAILED})


def _is_numeric(host: str) -> bool:
    return ":" in host or host.replace(".", "").isdigit()


class _Endpoint(asyncio.DatagramProtocol):
    def __init__(self, membership: Membership) -> None:
        self._membership = membership

    def datagram_received(self, data: bytes, addr: tuple[str, int]) -> None:
        self._membership.received(data, addr[:2])  # IPv6 adds flow and scope

    def connection_lost(self, exc: Exception | None) -> None:
        self._membership.closed(exc)

    def pause_writing(self) -> None:
        self._membership.paused = True

    def resume_writing(self) -> None:
        self._membership.paused = False

    def error_received(self, exc: Exception) -> None:
        # "Connection refused" for an earlier datagram. Its receiver is gone, and its silence says
        # the same.
        log.debug("socket reported an error", extra={"error": str(exc)})
