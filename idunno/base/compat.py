"""The numbers of the releases that did not know their own."""

from __future__ import annotations

from typing import Final

UNNUMBERED: Final = "0.1.0"
"""What the releases up to 0.3.0 call themselves, in their nodes and backups."""
_BY_MACHINE_VERSION: Final = {4: "0.1.0", 5: "0.2.0", 6: "0.3.0"}
LAST_UNNUMBERED: Final = max(_BY_MACHINE_VERSION)
"""In a cluster of this state machine version, only one of them can run."""


def release_of(software: str, supports: int = 0, *, at_least: int = 0) -> str:
    """The release that calls itself `software`.

    `supports` is its newest state machine version, or 0 if that is unknown. Then `at_least` is one
    that it must support, such as its cluster's, and the result may be a range.
    """
    if software != UNNUMBERED:
        return software
    if supports:
        return _BY_MACHINE_VERSION.get(supports, software)
    releases = [release for version, release in _BY_MACHINE_VERSION.items() if version >= at_least]
    last = _BY_MACHINE_VERSION[LAST_UNNUMBERED]
    return f"{releases[0]} to {last}" if len(releases) > 1 else last
