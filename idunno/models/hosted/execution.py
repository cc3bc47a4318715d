"""What a model's process reports about the estimators that its code calls, and about that code."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

import msgspec

from idunno.base.structs import AsDataclass

REPEATED_LOAD: Final = "repeated_load"
BLOCKED_LOOP: Final = "blocked_loop"


class ModelPart(msgspec.Struct, AsDataclass):
    """The calls of one method of a library's class, and how they ran."""

    name: str  # such as "XGBClassifier.predict_proba"; "other code" for all that runs outside these
    calls: int = 0
    compiled_calls: int = 0
    cpu_s: float = 0.0  # without that of the parts that it calls
    how: str = ""  # of the compiled calls, such as "compiled, on the tree kernel"
    why_not: str = ""  # why the library ran the last of the other calls


def merged(parts: Iterable[ModelPart]) -> list[ModelPart]:
    """The sums by name, the most CPU time first."""
    sums: dict[str, ModelPart] = {}
    for part in sorted(parts, key=lambda one: one.calls):  # the busiest process has the last word
        total = sums.setdefault(part.name, ModelPart(part.name))
        total.calls += part.calls
        total.compiled_calls += part.compiled_calls
        total.cpu_s += part.cpu_s
        total.how, total.why_not = part.how or total.how, part.why_not or total.why_not
    return sorted(sums.values(), key=lambda one: -one.cpu_s)


class ThreadChoice(msgspec.Struct, frozen=True):
    """How a web app uses the cores of one worker."""

    threads: list[int]  # of each process; 0: as its owner's variable says
    why: str


class Hint(msgspec.Struct):
    """A place where a model's own code loses time that only its author can save."""

    kind: str  # REPEATED_LOAD or BLOCKED_LOOP
    name: str  # of the loader or the handler
    file: str
    line: int
    count: int = 0
    spent_s: float = 0.0  # the loads' CPU time, or the time for which the loop was seen blocked
    total_s: float = 0.0  # the process's CPU time, or the sampled time

    @property
    def key(self) -> tuple[str, str, str, int]:
        """What identifies it. A handler has one hint, with the line where it was seen most."""
        return self.kind, self.name, self.file, 0 if self.kind == BLOCKED_LOOP else self.line

    @property
    def share(self) -> float:
        return min(1.0, self.spent_s / self.total_s) if self.total_s else 0.0


def merged_hints(hints: Iterable[Hint]) -> list[Hint]:
    """The sums by place, the largest share first."""
    sums: dict[object, Hint] = {}
    for hint in hints:
        total = sums.setdefault(hint.key, Hint(hint.kind, hint.name, hint.file, hint.line))
        total.count += hint.count
        total.spent_s += hint.spent_s
        total.total_s += hint.total_s
    return sorted(sums.values(), key=lambda one: -one.share)
