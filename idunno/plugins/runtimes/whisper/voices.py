"""Compares Whisper's segments with the speech that the voice detector has found in a window."""

from __future__ import annotations

from collections.abc import Sequence
from itertools import pairwise
from typing import Final, NamedTuple

from idunno.plugins.runtimes.whisper.audio import RATE

MARGIN: Final = 3 * RATE // 10
"""The detector adds this to each end of a voice."""
PAUSE: Final = 2 * RATE
"""Whisper's times are wrong around a longer one, and it tends to drop what follows."""


class Voice(NamedTuple):
    """Speech without a pause. Times are in samples from the start of its window."""

    start: int
    end: int


class Span(NamedTuple):
    """A segment, with times as for a Voice."""

    start: int
    end: int
    tokens: list[int]


def before_pause(voices: Sequence[Voice]) -> int:
    """How many voices precede the first long pause."""
    gaps = (later.start - earlier.end + 2 * MARGIN for earlier, later in pairwise(voices))
    return next((count for count, gap in enumerate(gaps, 1) if gap >= PAUSE), len(voices))


def trimmed(span: Span, voices: Sequence[Voice]) -> Span:
    """Without the silence at its ends. One without a voice stays: the detector misses some."""
    heard = [voice for voice in voices if _overlap(span, voice)]
    return Span(max(span.start, heard[0].start), min(span.end, heard[-1].end), span.tokens) if heard else span


def without_text(voices: Sequence[Voice], spans: Sequence[Span], done: int) -> list[Voice]:
    """The voices of which the spans miss more than a half, or more than a long pause. What follows
    `done` is left to the next window."""
    found = []
    for voice in voices:
        length = min(voice.end, done) - voice.start
        missing = length - sum(_overlap(span, voice) for span in spans)
        if length > 2 * MARGIN and missing > min(length // 2 + MARGIN // 2, PAUSE):
            found.append(voice)
    return found


def hides_last(voices: Sequence[Voice], spans: Sequence[Span]) -> bool:
    """Whether a short last voice after a pause has no segment of its own. Whisper may have left it
    out, and only stretched the segment before it."""
    if len(voices) < 2 or not spans:
        return False
    before, last = voices[-2:]
    is_apart = before.end < last.start and last.end - last.start < PAUSE
    return is_apart and spans[-1].start < (before.start + before.end) // 2 and spans[-1].end > last.start


def _overlap(span: Span, voice: Voice) -> int:
    return max(0, min(span.end, voice.end) - max(span.start, voice.start))
