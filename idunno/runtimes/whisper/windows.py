# Transcribes a recording one window at a time.
#
# Rule 1: a window begins where the last complete segment has ended, so no word is cut in two.
# Rule 2: Whisper invents text for silence and noise, so it gets no window without a voice.
# Rule 3: no window gets the text of the one before, which would pass its errors on.
from __future__ import annotations

import zlib
from collections.abc import Sequence
from dataclasses import dataclass
from itertools import pairwise
from typing import Final, NamedTuple, Protocol

from idunno.base.errors import Cancelled
from idunno.runtimes.whisper.audio import RATE, Recording, Samples
from idunno.runtimes.whisper.transcript import Segment, Transcript, Word

WINDOW: Final = 30 * RATE
TICK: Final = RATE // 50
"""The samples between two timestamp tokens."""
LEAD_MAX: Final = 5 * RATE
"""A longer silence at the start of a window is skipped. It would shift the first timestamp."""
TOKENS_MAX: Final = 220
"""A text of this length may be cut: Whisper has 448 positions, and the prompt may take half."""
REPETITIVE: Final = 2.4
"""A text that compresses by more is a loop. This and the rest are Whisper's published values."""
RETRY_TEMPERATURES: Final = (0.2, 0.4, 0.6, 0.8, 1.0)
NO_SPEECH: Final = 0.6
UNSURE_LOGPROB: Final = -1.0


class Span(NamedTuple):
    """A segment. Times are in samples from the start of its window."""

    start: int
    end: int
    tokens: list[int]


class Decoded(NamedTuple):
    tokens: list[int]
    avg_logprob: float
    no_speech_prob: float


class Window(Protocol):
    """Up to 30 s of audio that the encoder has read."""

    language: str

    def decode(self, prompt: Sequence[int], temperature: float, *, timed: bool) -> Decoded: ...

    def words(self, spans: Sequence[Span]) -> list[Word]:
        """Their times are from the start of the window."""
        ...


class Engine(Protocol):
    languages: Sequence[str]
    first_timestamp: int
    """The token of the time 0. Later tokens are later times."""

    def tokens(self, text: str) -> list[int]: ...

    def text(self, tokens: Sequence[int]) -> str: ...

    def first_voice(self, samples: Samples) -> int | None: ...

    def encode(self, samples: Samples, language: str, *, is_first: bool) -> Window:
        """`language`: "" to detect it."""
        ...


@dataclass(frozen=True, slots=True)
class Wanted:
    language: str
    prompt: Sequence[int]
    temperature: float
    times: bool
    words: bool
    vad: bool


def split(tokens: list[int], first_timestamp: int, size: int) -> tuple[list[Span], int]:
    """The complete segments in a window of `size` samples, and the samples that are done with.

    Whisper writes `START text END` for each, and a lone START for one that the window cuts off.
    """
    marks = [(at, min(size, (one - first_timestamp) * TICK)) for at, one in enumerate(tokens) if one >= first_timestamp]
    spans = [Span(start, end, tokens[at : to + 1]) for (at, start), (to, end) in pairwise(marks) if to > at + 1]
    if not spans or not spans[-1].end:  # nothing shows where to go on
        return [Span(marks[0][1] if marks else 0, size, tokens)], size
    is_complete = tokens[-2] < first_timestamp <= tokens[-1] and len(tokens) < TOKENS_MAX
    return spans, size if is_complete else spans[-1].end


class Transcription:
    """Call `step` until `is_done`. Another thread may set `is_cancelled`."""

    def __init__(self, engine: Engine, content: bytes, wanted: Wanted) -> None:
        self._engine, self._recording, self._wanted = engine, Recording(content), wanted
        self.transcript, self.notes = Transcript(wanted.language), self._recording.notes
        self.is_done = self.is_cancelled = False

    def step(self) -> None:
        """Transcribe or skip one window. Raises ApiError, Cancelled."""
        recording = self._recording
        ahead = recording.peek(WINDOW + 1)
        samples, is_last = ahead[:WINDOW], len(ahead) <= WINDOW
        voice = self._engine.first_voice(samples) if self._wanted.vad else 0
        if voice is None:
            recording.skip(len(samples))
        elif voice > LEAD_MAX:
            recording.skip(voice)
        else:
            # Fine-tuned models often have unlearned timestamps, and one window needs none.
            recording.skip(self._transcribe(samples, timed=self._wanted.times or not is_last))
        self.transcript.duration = round(recording.position / RATE, 3)
        self.is_done = len(recording.peek(TICK)) < TICK
        if self.is_done and not self.transcript.segments:
            self.notes.append("no speech was found" + "; vad=false turns the voice detector off" * self._wanted.vad)

    def close(self) -> None:
        self._recording.close()

    def _transcribe(self, samples: Samples, *, timed: bool) -> int:
        """Returns how many samples are done with."""
        engine, transcript, offset = self._engine, self.transcript, self._recording.position
        window = engine.encode(samples, transcript.language, is_first=not offset)
        decoded, temperature, ratio = self._decode(window, timed=timed)
        if not timed and len(decoded.tokens) >= TOKENS_MAX:  # only a timestamp shows where to go on
            decoded, temperature, ratio = self._decode(window, timed=True)
        if _is_silence(decoded):
            return len(samples)
        spans, done = split(decoded.tokens, engine.first_timestamp, len(samples))
        if ratio > REPETITIVE or len(spans[-1].tokens) >= TOKENS_MAX:
            self.notes.append(f"the text after {offset / RATE:.0f} s is repetitive or incomplete")
        spans = [span for span in spans if engine.text(span.tokens).strip()]
        transcript.language = window.language if spans else transcript.language
        for span in spans:
            transcript.segments.append(
                Segment(
                    id=len(transcript.segments),
                    seek=offset * 100 // RATE,
                    start=round((offset + span.start) / RATE, 2),
                    end=round((offset + span.end) / RATE, 2),
                    text=engine.text(span.tokens),
                    tokens=span.tokens,
                    temperature=temperature,
                    avg_logprob=decoded.avg_logprob,
                    compression_ratio=ratio,
                    no_speech_prob=decoded.no_speech_prob,
                )
            )
        for word in window.words(spans) if spans and self._wanted.words else ():
            transcript.words.append(Word(word.word, *(round(offset / RATE + at, 2) for at in (word.start, word.end))))
        return done

    def _decode(self, window: Window, *, timed: bool) -> tuple[Decoded, float, float]:
        """The first text that is no loop, else the least repetitive one; with its temperature and
        compression ratio."""
        first, tries = self._wanted.temperature, []
        for temperature in (first, *(one for one in RETRY_TEMPERATURES if one > first)):
            if self.is_cancelled:
                raise Cancelled("the transcription was cancelled")
            decoded = window.decode(self._wanted.prompt, temperature, timed=timed)
            text = self._engine.text(decoded.tokens).strip().encode()
            ratio = len(text) / len(zlib.compress(text))
            tries.append((decoded, temperature, ratio))
            if ratio <= REPETITIVE or _is_silence(decoded):
                return tries[-1]
        return min(tries, key=lambda one: one[2])


def _is_silence(decoded: Decoded) -> bool:
    return decoded.no_speech_prob > NO_SPEECH and decoded.avg_logprob < UNSURE_LOGPROB
