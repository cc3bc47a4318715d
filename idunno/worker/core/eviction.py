"""Which processes a worker stops when memory is short: those whose end does the least harm.

Rule 1: Surplus processes go first, and then models in the order of `Harm`. Among equals, the least
        recently used goes first. A caller's targets go last.
Rule 2: A model with tasks stays for ten times its load time. Then it drains: new tasks wait, and it
        is unloaded when the running ones are done.
Rule 3: A model that the scheduler wants kept loses one process at a time.
Rule 4: Once an online request has waited REQUEST_WAIT_MS for its model, the models that block it
        stay only as long as they took to load.
Rule 5: A stepwise model stays while it has online requests, since each may take minutes.
Rule 6: No app loses its state for growth that is only expected, nor for memory that a stateless
        or replaced one can give once it has loaded.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping, Sequence
from enum import IntEnum
from typing import Final, NamedTuple

from idunno.scheduler.core.placement.load_costs import residency_ms
from idunno.worker.core.held_model import ONLINE_MS, Key, Model

REQUEST_WAIT_MS: Final = 1_000
RESIDENCY_MIN_MS: Final = 200
"""The minimum residency under rule 4: enough for the requests that waited for that model."""


class Harm(IntEnum):
    """What the end of a model costs, from least to most."""

    IDLE = 0
    REPLACED = 1  # a deploy or rollback is about to end it anyway
    BUSY = 2
    KEPT = 3
    LONG_WORK = 4
    OPEN_CALLS = 5
    STATE_THAT_SLEEPS = 6  # its owner accepts that it ends when it is idle
    STATE = 7


class Step(NamedTuple):
    """What to do next to get memory."""

    can_load: bool = False  # add the record of its process now
    unload: tuple[Key, ...] = ()  # unload these, then call again
    drain: tuple[Key, ...] = ()  # give these no new tasks, until a step no longer names them
    spare: tuple[Key, ...] = ()  # stop a process of each of these, then call again
    again_ms: int | None = None  # otherwise call again at this time, or when something has changed


WAIT: Final = Step()


class Victim(NamedTuple):
    """A model that may be evicted."""

    key: Key
    harm: Harm
    since_ms: int  # the earliest time for that


def in_order(
    rivals: Mapping[Key, Model],
    now_ms: int,
    *,
    requested_ms: int | None = None,
    replaced: Collection[Key] = (),
    targets: Sequence[str] = (),
) -> list[Victim]:
    """The rivals that are loaded, in eviction order. `requested_ms`: since when a request has
    waited for memory. `targets`: those of the links of the model that needs the memory."""
    victims = [
        Victim(key, _harm(one, now_ms, is_replaced=key in replaced), _since_ms(one, now_ms, requested_ms))
        for key, one in rivals.items()
        if _may_go(one, is_replaced=key in replaced)
    ]

    def rank(victim: Victim) -> tuple[bool, Harm, int, int]:
        return victim.key[0] in targets, victim.harm, max(now_ms, victim.since_ms), rivals[victim.key].used_ms

    return sorted(victims, key=rank)


def plan(
    rivals: Mapping[Key, Model],
    order: Sequence[Victim],
    missing: int,
    now_ms: int,
    *,
    size_of: Callable[[Model], int] = lambda one: one.staying_bytes,
    stays: Key | None = None,
    expected: int = 0,
    soon: int = 0,
) -> Step | None:
    """The next step towards `missing` more bytes. None: no rival can give any now. `stays`: a
    model that may lose only surplus processes. `expected`: the part of `missing` that is only for
    expected growth, or as a margin. `soon`: what rivals that still load can then give with no
    loss of state."""
    if spare := _harmless_surplus(rivals, missing):
        return Step(spare=spare)
    victims: list[Key] = []
    for key, harm, since_ms in order:
        one = rivals[key]
        has_state = harm >= Harm.STATE_THAT_SLEEPS
        if missing <= (expected if has_state else 0):
            break
        if one.draining_without_deadline or one.count("serving") > max(1, one.tasks):
            return _unload(rivals, victims) or Step(spare=(key,))
        if has_state and missing - expected <= soon:
            return _unload(rivals, victims) or WAIT
        if key != stays:
            if since_ms > now_ms:
                return Step(again_ms=since_ms)
            victims.append(key)
            missing -= size_of(one)
    return _unload(rivals, victims)


def _harmless_surplus(rivals: Mapping[Key, Model], missing: int) -> tuple[Key, ...]:
    spare = []
    for key, one in rivals.items():
        has_surplus = one.count("serving") > max(1, one.tasks, one.kept)
        if missing > 0 and has_surplus and any(each.is_idle and not each.has_long_work for each in one.records):
            spare.append(key)
            missing -= one.need
    return tuple(spare)


def _unload(rivals: Mapping[Key, Model], victims: Sequence[Key]) -> Step | None:
    """Those with tasks drain first."""
    if busy := tuple(key for key in victims if rivals[key].tasks):
        return Step(drain=busy)
    return Step(unload=tuple(victims)) if victims else None


def _may_go(one: Model, *, is_replaced: bool) -> bool:
    """A replaced version that waits for its restart can give up that memory."""
    if one.is_starting:
        return is_replaced and not one.started and not one.waiting
    return bool(one.processes or one.draining_without_deadline)


def _harm(one: Model, now_ms: int, *, is_replaced: bool) -> Harm:
    if not one.is_single and not one.is_busy(now_ms):
        return Harm.IDLE
    if is_replaced and not one.has_open_calls(now_ms):
        return Harm.REPLACED
    if one.is_single:
        is_about_to_sleep = one.may_sleep and not (one.has_obstacle or one.has_long_work)
        return Harm.STATE_THAT_SLEEPS if is_about_to_sleep else Harm.STATE
    if one.has_open_calls(now_ms):
        return Harm.OPEN_CALLS
    if one.has_long_work:
        return Harm.LONG_WORK
    return Harm.KEPT if one.kept else Harm.BUSY


def _since_ms(one: Model, now_ms: int, requested_ms: int | None) -> int:
    if not one.is_busy(now_ms):
        return now_ms
    until_ms = one.loaded_ms + residency_ms(one.load_ms)
    if not one.tasks and not one.kept:  # the end of its requests is not reported
        until_ms = min(until_ms, one.online_ms + ONLINE_MS)
    if requested_ms is not None:
        earliest_ms = one.loaded_ms + max(RESIDENCY_MIN_MS, one.load_ms)
        until_ms = min(until_ms, max(requested_ms + REQUEST_WAIT_MS, earliest_ms))
    if one.has_open_calls(now_ms):
        until_ms = max(until_ms, one.online_ms + ONLINE_MS)
    return until_ms
