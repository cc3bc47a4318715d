"""What a model's process reports about the estimators that its code calls."""

from __future__ import annotations

from collections.abc import Iterable

import msgspec

from idunno.base.structs import AsDataclass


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
