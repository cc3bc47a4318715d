"""Chooses the processes and threads of one stateless app. It is pure: time is an input.

Rule 1: Processes scale better than threads. So an app's share of the cores is divided among as
        many processes as it has requests at once, and as fit into memory.
Rule 2: A change restarts the app. So it must about halve or double the threads, and its reason must
        have lasted. That wait doubles after each return to more threads, which makes cycles rare.
Rule 3: If more processes have made a lone app slower, it gets its threads back, and keeps them for
        MEMORY_S. It may batch its requests, or set its threads in its code.
"""

from __future__ import annotations

import math
from collections.abc import Collection
from dataclasses import dataclass
from typing import Final, NamedTuple

BUSY_CORES: Final = 0.3
"""A model that uses less CPU time is nobody's rival, and gains nothing from a restart."""
FEWER_AFTER_S: Final = 5.0
MORE_AFTER_S: Final = 30.0
"""As long as the scheduler keeps unused processes."""
BACKOFF_MAX: Final = 16
MEMORY_S: Final = 3600.0
"""How long earlier changes count."""
TRIAL_S: Final = 15.0
SLOWER: Final = 0.95
"""A smaller loss is not worth another restart."""
NEARLY_ALL: Final = 0.8

ALONE: Final = "it may use all cores"
SHARED: Final = "it shares the cores with other busy models"
OVERLAPPING: Final = "its requests or tasks overlap"
WAS_SLOWER: Final = "more processes with fewer threads were slower"


class Period(NamedTuple):
    """A few seconds of an app's load."""

    seconds: float
    cores: float  # that it has used
    requests: float  # that computed, or waited to, at once; inf: a job has more tasks than processes
    rate: float  # responses a second; 0: it says nothing of the choice, as during a job or a restart
    processes_max: int  # that fit into memory, and that its settings allow
    rivals: tuple[float, ...] = ()  # the cores that each other busy model has used


class Choice(NamedTuple):
    """A mix of processes and threads."""

    processes: int  # to begin with; the scheduler then follows the load
    threads: int  # of each
    why: str


@dataclass(slots=True)
class _Span:
    """Consecutive periods, and the choice that they may lead to."""

    choice: Choice
    seconds: float = 0.0
    responses: float = 0.0

    def add(self, period: Period) -> None:
        self.seconds += period.seconds
        self.responses += period.rate * period.seconds

    @property
    def rate(self) -> float:
        return self.responses / self.seconds


class _Trial(NamedTuple):
    """The comparison of rule 3."""

    before: Period
    after: _Span  # its choice undoes the change


class ThreadPolicy:
    """The choice for one app on a worker with so many cores."""

    def __init__(self, cores: int) -> None:
        self._cores = cores
        self.choice = Choice(1, cores, ALONE)
        self._streak: _Span | None = None  # all its periods ask for a change in one direction
        self._trial: _Trial | None = None
        self._backoff = self._threads_min = 1
        self._changed_s = -math.inf

    def start_from(self, threads: Collection[int]) -> None:
        """Take the threads of the running processes as the choice. Earlier changes still count."""
        most = max(threads, default=self._cores)
        processes = min(len(threads), self._cores // most)
        self.choice = Choice(processes, most, OVERLAPPING) if processes > 1 else self._one_process(most)
        self._streak = self._trial = None

    def observe(self, period: Period, load_s: float, now_s: float) -> None:
        """Update `choice`. `load_s`: how long the start of a process takes."""
        if now_s >= self._changed_s + MEMORY_S:
            self._backoff = self._threads_min = 1
        if self._trial is not None:
            self._continue_trial(self._trial, period, now_s)
        best, threads = self._best(period), self.choice.threads
        if best.threads == threads:
            self.choice, self._streak = best, None
        elif 2 * best.threads <= threads + 1 and period.cores >= BUSY_CORES:
            self._ask_for(best, period, max(load_s, FEWER_AFTER_S), now_s)
        elif best.threads >= min(2 * threads, self._cores):
            self._ask_for(best, period, max(load_s, MORE_AFTER_S), now_s)
        else:
            self._streak = None

    def _best(self, period: Period) -> Choice:
        equal_share = self._cores / (1 + len(period.rivals))
        share = max(1, round(equal_share), round(self._cores - sum(period.rivals)))
        processes = max(1, round(min(period.requests, period.processes_max, share)))
        while processes * (share // processes) < NEARLY_ALL * share:  # the remainder would stay idle
            processes -= 1
        if processes == 1:
            return self._one_process(share)
        if share // processes < self._threads_min:
            threads = min(share, self._threads_min)
            return Choice(share // threads, threads, WAS_SLOWER)
        return Choice(processes, share // processes, OVERLAPPING)

    def _one_process(self, threads: int) -> Choice:
        return Choice(1, threads, ALONE if threads == self._cores else SHARED)

    def _ask_for(self, wanted: Choice, period: Period, wait_s: float, now_s: float) -> None:
        """After the wait, make the smallest change that any of its periods has asked for."""
        earlier, streak = self.choice, self._streak
        is_fewer = wanted.threads < earlier.threads
        if streak is None or (streak.choice.threads < earlier.threads) != is_fewer:
            streak = self._streak = _Span(wanted)
        streak.choice = min(wanted, streak.choice, key=lambda one: abs(one.threads - earlier.threads))
        streak.add(period)
        if streak.seconds >= self._backoff * wait_s:
            self._change(streak.choice, now_s)
            if is_fewer and not period.rivals:
                self._trial = _Trial(period._replace(rate=streak.rate), _Span(earlier._replace(why=WAS_SLOWER)))

    def _continue_trial(self, trial: _Trial, period: Period, now_s: float) -> None:
        before, after = trial
        if period.rivals or period.requests < NEARLY_ALL * before.requests:  # another load has another rate
            self._trial = None
        elif period.rate:
            after.add(period)
        if after.seconds >= TRIAL_S:
            self._trial = None
            if after.rate < SLOWER * before.rate:
                self._threads_min = after.choice.threads
                self._change(after.choice, now_s)

    def _change(self, choice: Choice, now_s: float) -> None:
        if choice.threads > self.choice.threads:
            self._backoff = min(2 * self._backoff, BACKOFF_MAX)
        self.choice, self._changed_s = choice, now_s
        self._streak = self._trial = None
