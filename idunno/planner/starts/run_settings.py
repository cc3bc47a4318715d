"""What a service of Compose says about running and stopping its container."""

from __future__ import annotations

import math
import re
from collections.abc import Iterator
from typing import Final

from idunno.models.findings import Finding, Kind, Remedy
from idunno.models.hosted.stopping import STOP_TIMEOUT_MAX_S, STOP_TIMEOUT_S
from idunno.planner.starts.recipes import Recipe

_NUMBER: Final = r"[0-9]{1,12}(?:\.[0-9]*)?|\.[0-9]+"
_UNITS_S: Final = {"ns": 1e-9, "us": 1e-6, "\N{MICRO SIGN}s": 1e-6, "ms": 1e-3, "s": 1, "m": 60, "h": 3600}
_DURATION_PART: Final = rf"({_NUMBER})({'|'.join(_UNITS_S)})"
_SIZE: Final = rf"({_NUMBER}) ?(?:([kmg])i?)?b?"
_TRUE: Final = "true|yes|y|on"
_FORMS: Final = {
    "stop_grace_period": (rf"0|({_DURATION_PART})+", "a duration with units, such as 90s or 1m30s"),
    "stop_signal": (
        r"(sig)?(hup|int|quit|abrt|kill|usr[12]|alrm|term|winch|pwr)|[12]?[1-9]|[123]0",
        "a signal, such as SIGINT",
    ),
    "init": (f"{_TRUE}|false|no|n|off", "true or false"),
    "shm_size": (_SIZE, "a size, such as 512mb or 2gb"),
}
"""For each key, the pattern of its value in lower case, and that in words."""


class RunSettings:
    """The values of these keys, as in Container. One that cannot be read counts as absent."""

    def __init__(self, service: Recipe) -> None:
        self._source = service.source
        written = {key: text.lower() for key, text in service.run_settings.items()}
        valid = {key: text for key, text in written.items() if re.fullmatch(_FORMS[key][0], text)}
        self._invalid = [key for key in written if key not in valid]
        self.stop_grace_s = _seconds(valid.get("stop_grace_period", ""))
        self.stop_signal = valid.get("stop_signal", "").upper()
        self.has_init = bool(re.fullmatch(_TRUE, valid.get("init", "")))
        self.shm_bytes = _bytes(valid.get("shm_size", ""))

    def differences(self) -> Iterator[Finding]:
        """Those of a version that stores them."""
        for key in self._invalid:
            yield Finding(
                Kind.SETTING, self._source, f"{key} is not applied, because it cannot be read: write {_FORMS[key][1]}"
            )
        if self.stop_grace_s > STOP_TIMEOUT_MAX_S:
            yield Finding(
                Kind.SETTING,
                self._source,
                f"stop_grace_period is above the longest stop timeout, {STOP_TIMEOUT_MAX_S:,} s",
            )

    def unapplied(self) -> Iterator[Finding]:
        """The differences of a version that does not."""
        yield from self.differences()
        if self.stop_grace_s > STOP_TIMEOUT_S:
            seconds = min(self.stop_grace_s, STOP_TIMEOUT_MAX_S)
            text = f"stop_grace_period is not applied: set it with `idunno config NAME --stop-timeout {seconds}`"
            yield Finding(Kind.SETTING, self._source, text, Remedy(stop_timeout_s=seconds))
        if self.stop_signal not in ("", "SIGTERM", "TERM", "15"):
            yield Finding(Kind.SETTING, self._source, "stop_signal is not applied")


def _seconds(duration: str) -> int:
    return math.ceil(sum(float(number) * _UNITS_S[unit] for number, unit in re.findall(_DURATION_PART, duration)))


def _bytes(size: str) -> int:
    found = re.fullmatch(_SIZE, size)
    return int(float(found[1]) * 1024 ** "bkmg".index(found[2] or "b")) if found else 0
