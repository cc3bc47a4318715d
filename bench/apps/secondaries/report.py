"""What a part prints."""

from __future__ import annotations

import statistics
import sys
import time
from collections.abc import Iterable, Sequence


def heading(*titles: str) -> None:
    print()
    row(*titles)
    row(*["---"] * len(titles))


def row(*cells: object) -> None:
    print("|", " | ".join(map(str, cells)), "|", flush=True)


def note(text: str) -> None:
    """Progress, with the time, so that it can be found in the nodes' logs."""
    print(time.strftime("%X"), text, file=sys.stderr, flush=True)


def median_and_worst(seconds: Sequence[float]) -> str:
    return f"{statistics.median(seconds):.1f}; {max(seconds):.1f}" if seconds else "-"


def insist(faults: Iterable[str]) -> None:
    """Ends the benchmark if there are any."""
    if text := "\n".join(faults):
        raise SystemExit(f"FAILED:\n{text}")
