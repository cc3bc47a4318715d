# The timeouts that a user sets for huggingface_hub. The library prefers them to its arguments.
from __future__ import annotations

from collections.abc import Mapping
from typing import Final

from idunno.base.errors import InvalidArgument

TIMEOUT_VARIABLES: Final = ("HF_HUB_ETAG_TIMEOUT", "HF_HUB_DOWNLOAD_TIMEOUT")
TIMEOUT_MAX_S: Final = (2**31 - 1) // 1000
"""About 25 days. The library's HTTP client waits for a connection with a selector, which counts
milliseconds in 32 bits, and raises OverflowError above that."""


def capped_timeouts(environment: Mapping[str, str]) -> dict[str, str]:
    """The timeouts of this environment, each at most as long as the library can wait."""
    values = {name: environment.get(name, "") for name in TIMEOUT_VARIABLES}
    return {name: str(min(int(value), TIMEOUT_MAX_S)) for name, value in values.items() if _is_seconds(value)}


def check_timeouts(environment: Mapping[str, str]) -> None:
    """Raises InvalidArgument for a value with which the library fails without naming it."""
    for name in TIMEOUT_VARIABLES:
        if name in environment and not _is_seconds(environment[name]):
            raise InvalidArgument(f"{name} is {environment[name]!r}: set it to a whole number of seconds, or unset it")


def _is_seconds(value: str) -> bool:
    return value.strip().isdecimal()
