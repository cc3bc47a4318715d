# A rule as users write it, and as the state machine stores it.
from __future__ import annotations

import re
from typing import Final

from idunno.base.errors import InvalidArgument
from idunno.base.times import parse_duration_s
from idunno.scheduler.api.canary import CanaryRule

EXAMPLE: Final = "errors=1%,latency=50%,accuracy=2%,time=10m"
LIMITS: Final = ("errors", "latency", "accuracy")
_PERCENT: Final = re.compile(r"([0-9]+\.?[0-9]*|\.[0-9]+) ?%")


def parse(text: str) -> CanaryRule:
    """Raises InvalidArgument."""
    values: dict[str, float] = {}
    for part in text.split(","):
        name, _, value = (one.strip() for one in part.partition("="))
        field = "time_s" if name == "time" else name
        if name not in (*LIMITS, "time"):
            raise InvalidArgument(f"a rule has no part {name[:40]!r}: write some or all of {EXAMPLE}")
        if field in values:
            raise InvalidArgument(f"the rule has {name} twice: give it once")
        values[field] = _seconds(value) if name == "time" else _share(name, value)
    return CanaryRule(**values)


def _seconds(value: str) -> float:
    try:
        return parse_duration_s(value)
    except ValueError as error:
        raise InvalidArgument(str(error)) from None


def _share(name: str, value: str) -> float:
    """A bare number could be a share, a percentage or milliseconds."""
    if (found := _PERCENT.fullmatch(value)) is None:
        raise InvalidArgument(
            f"{name}={value[:40]} is not a percentage: write how much worse than the stable version the canary "
            f"may be, as in {EXAMPLE}"
        )
    return round(float(found[1]) / 100, 10)


def text_of(rule: CanaryRule) -> str:
    limits = [f"{name}={limit * 100:g}%" for name in LIMITS if (limit := getattr(rule, name)) is not None]
    return ",".join([*limits, f"time={duration(rule.time_s)}"])


def duration(seconds: float) -> str:
    for unit, size in (("h", 3600), ("m", 60)):
        if seconds and not seconds % size:
            return f"{seconds / size:.10g}{unit}"
    return f"{seconds:.10g}s"
