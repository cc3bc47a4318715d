"""What the accelerator knows about classes, their methods and their objects."""

from __future__ import annotations

import weakref
from collections.abc import Hashable
from dataclasses import dataclass, field
from typing import Any, Final

from idunno.plugins.runtimes.compiled.hooks import Method
from idunno.plugins.runtimes.compiled.race import Race
from idunno.plugins.runtimes.in_place.forms import Form
from idunno.plugins.runtimes.in_place.programs import Trees
from idunno.plugins.runtimes.in_place.snapshot import Snapshot
from idunno.plugins.runtimes.interface.compiling import ModelPart

WORK_S: Final = 0.03
CALLS_MIN: Final = 3
"""What the library must have done for an object before each compilation."""
WORK_PER_LOSS: Final = 100
"""It must also have worked for this many times what compiling has lost on the object's class."""
RETRY_S_MAX: Final = 5.0
"""The library's longest work between two attempts at calls that have had no form."""
SHORT_LIVES: Final = 5
"""So many objects of a class that ended after a few calls show that the code keeps loading it."""
RECORDED_ONE_IN: Final = 17
"""Of the calls of such a class's unknown objects. An object that lasts soon makes one of them."""


@dataclass(slots=True)
class History:
    """What has become of the objects of a class."""

    kind: str
    is_trusted: bool
    """Whether they are taken to last until one has not."""
    lost_s: float = 0.0
    """The time of compiling that they did not repay."""
    short_lives: int = 0
    unknown_calls: int = 0

    @property
    def is_reloaded(self) -> bool:
        return self.short_lives >= SHORT_LIVES

    @property
    def penalty_s(self) -> float:
        """The extra work that the library must do before each compilation."""
        return WORK_PER_LOSS * self.lost_s

    def skips_unknown(self) -> bool:
        """Count a call of an object without a record. Returns whether it stays without."""
        self.unknown_calls += 1
        return self.is_reloaded and self.unknown_calls % RECORDED_ONE_IN > 0

    def on_end(self, record: Record) -> None:
        """An object has ended, or changed."""
        self.lost_s = max(0.0, self.lost_s + record.debt_s)
        if self.penalty_s:
            self.is_trusted = False
        if record.calls <= CALLS_MIN and not record.forms and not self.is_trusted:
            self.short_lives += 1


@dataclass(frozen=True, slots=True, eq=False)
class Entry:
    """A method of a class."""

    library: Method
    part: ModelPart
    history: History
    is_supported: bool
    run: Method
    """The library's method, with idunno's defaults."""


@dataclass(slots=True)
class Route:
    """The calls of one object's method with one type of container and one size of batch."""

    race: Race | None = None
    """None until one of them has had a form."""
    retry_s: float = 0.0
    """Until then: the record's `work_s` at which to try again, since a try reads the input."""
    why_not: str = ""
    """Why the last try ended in the library."""


@dataclass(slots=True)
class Record:
    """What is known about an object since it last changed."""

    reference: weakref.ref[Any]
    history: History
    snapshot: Snapshot | None = None
    trees: Trees = field(default_factory=dict)
    forms: dict[Hashable, Form | str] = field(default_factory=dict)
    """By method and kind of input: its form, or why it has none."""
    routes: dict[object, Route] = field(default_factory=dict)
    why_off: str = ""
    calls: int = 0
    work_s: float = 0.0
    """The library's calls for lack of a form, and their time."""
    compiled_at_s: float = 0.0
    """`work_s` at the last compilation."""
    debt_s: float = 0.0
    """The time of compiling that calls have not saved yet."""
    retry_at: int = 0
    why_later: str = "it has not done enough work yet to repay compiling"

    def may_compile(self) -> bool:
        needed_s = WORK_S + self.history.penalty_s
        has_earned = self.calls >= CALLS_MIN and self.work_s - self.compiled_at_s >= needed_s
        return (has_earned or self.history.is_trusted) and self.calls >= self.retry_at

    def postpone(self, route: Route) -> None:
        route.retry_s = self.work_s + min(self.work_s, RETRY_S_MAX)

    def repay(self, race: Race) -> None:
        """Count a compiled call. Before the first round, it is taken to save half the time."""
        if race.saving_s is None:
            self.debt_s -= self.work_s / max(1, self.calls) / 2
        else:
            self.debt_s -= race.saving_s
