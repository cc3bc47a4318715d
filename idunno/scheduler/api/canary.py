# The client RPCs for the rules of canaries (docs/guides/new-versions.md). They are stable:
# fields may be added, but not removed or changed.
from __future__ import annotations

from typing import Final

import msgspec

from idunno.base.errors import InvalidArgument
from idunno.base.structs import AsDataclass
from idunno.wire.calls import Empty, Method, Role

TIME_MAX_S: Final = 365 * 86_400.0


class CanaryRule(msgspec.Struct, AsDataclass, frozen=True, forbid_unknown_fields=True):
    """How much worse than the stable version a canary may be. None: that is not checked."""

    errors: float = 0.01
    """How much larger its share of failed requests may be: 0.01 is one percentage point."""
    latency: float | None = None
    """How much higher its 95th percentile may be: 0.5 is 50 %."""
    accuracy: float | None = None
    """How much lower its accuracy may be, in points. For a regression: how much higher its mean
    absolute error, as a share."""
    time_s: float = 60.0
    """It is not promoted sooner after its first request."""

    def __post_init__(self) -> None:
        # No amount of traffic shows that a canary is not worse at all, so no limit may be 0.
        for name, low, high in (("errors", 0.0001, 0.5), ("latency", 0.1, 100), ("accuracy", 0.001, 0.5)):
            value = getattr(self, name)
            if (value is not None or name == "errors") and not (
                isinstance(value, int | float) and low <= value <= high
            ):
                given = f"{value * 100:g}%" if isinstance(value, int | float) else repr(value)
                raise InvalidArgument(f"the limit on {name} is {given}: use {low * 100:g}% to {high * 100:g}%")
        if not 0 <= self.time_s <= TIME_MAX_S:
            raise InvalidArgument(f"the time of a rule is {self.time_s:g} s: use 0 to a year")


class CanaryCheck(msgspec.Struct, AsDataclass, frozen=True):
    """One part of a rule."""

    name: str  # errors | latency | accuracy | time
    result: str  # passed | failed | open
    text: str  # the numbers, or what is missing
    count: int = 0  # the requests or labelled rows behind the numbers
    # The share of failures, the 95th percentile in seconds, the accuracy or the MAE.
    canary: float | None = None
    stable: float | None = None


class CanaryReport(msgspec.Struct, AsDataclass, frozen=True):
    """How a canary or shadow stands against its rule, or what the rule has decided."""

    model: str
    version: int
    stable: int  # the version that it is compared with
    rule: CanaryRule
    state: str  # undecided | promoted | rolled back
    reason: str
    checks: list[CanaryCheck]
    decided: str | None = None  # when
    by_rule: bool = True  # False: the stable version has begun to keep files, and `rule` means nothing


class GetCanary(msgspec.Struct, frozen=True):
    model: str


class FoundCanary(msgspec.Struct, frozen=True):
    report: CanaryReport | None


class SetCanaryRule(msgspec.Struct, frozen=True):
    model: str
    rule: CanaryRule | None
    request: str


CANARY: Final = Method("model.canary", GetCanary, FoundCanary, Role.READER)
SET_RULE: Final = Method("model.set-rule", SetCanaryRule, Empty, Role.USER, known_by="request")


def encode_rule(rule: CanaryRule | None) -> bytes:
    return b"" if rule is None else msgspec.msgpack.encode(rule)


def decode_rule(content: bytes) -> CanaryRule:
    return msgspec.msgpack.decode(content, type=CanaryRule)
