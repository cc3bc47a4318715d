# Transcribes a recording one window at a time.
#
# Rule 1: a window begins where the last complete segment has ended, so no word is cut in two.
# Rule 2: Whisper invents text for silence and noise, so it gets no window without a voice.
# Rule 3: no window gets the text of the one before, which would pass its errors on.
# Rule 4: a window ends with its first long pause. If a voice in it gets no text, it is decoded
#         again without that voice, which begins the next one. So no text comes twice.
# Rule 5: the response's format changes no step, and so no word.
from __future__ import annotations

import zlib
from collections.abc import Sequence
from dataclasses import dataclass
from itertools import pairwise
from typing import Final, NamedTuple, Protocol

from idunno.plugins.runtimes.interface import Cancelled, listed
from idunno.plugins.runtimes.whisper.audio import RATE, Recording, Samples
from idunno.plugins.runtimes.whisper.transcript import Segment, Transcript, Word
from idunno.plugins.runtimes.whisper.voices import Span, Voice, before_pause, hides_last, trimmed, without_text

WINDOW: Final = 30 * RATE
TICK: Final = RATE // 50
"""The samples between two timestamp tokens."""
LEAD_MAX: Final = 5 * RATE
"""A longer silence at the start of a window is skipped. It would shift the first timestamp."""
UNTIMED_MAX: Final = 7 * RATE
"""A voice of this length fits one subtitle. Alone in its window it needs no timestamps, which
fine-tuned models have often unlearned."""
TOKENS_MAX: Final = 220
"""A text of this length may be cut: Whisper has 448 positions, and the prompt may take half."""
REPETITIVE: Final = 2.4
"""A text that compresses by more is a loop. This and the rest are Whisper's published values."""
RETRY_TEMPERATURES: Final = (0.2, 0.4, 0.6, 0.8, 1.0)
NO_SPEECH: Final = 0.6
UNSURE_LOGPROB: Final = -1.0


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

    def voices(self, samples: Samples) -> list[Voice]: ...

    def encode(self, samples: Samples, language: str, *, is_first: bool) -> Window:
        """`language`: "" to detect it."""
        ...


@dataclass(frozen=True, slots=True)
class Wanted:
    language: str
    prompt: Sequence[int]
    temperature: float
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
        self._voices_max: int | None = None  # of a window that is decoded again
        self._next_voice: Voice | None = None  # the one that the last window has ended before
        self._missed_s: list[int] = []  # the times of voices without a text

    def step(self) -> None:
        """Transcribe or skip one window. Raises ApiError, Cancelled."""
        recording = self._recording
        samples = recording.peek(WINDOW)
        voices = self._voices(samples)
        if not voices:
            done = len(samples)
        elif voices[0].start > LEAD_MAX:
            done = voices[0].start
        else:
            done = self._transcribe(samples, voices)
        self._next_voice = next((Voice(0, one.end - done) for one in voices if one.start == done), None)
        recording.skip(done)
        self.transcript.duration = round(recording.position / RATE, 3)
        self.is_done = len(recording.peek(TICK)) < TICK
        if self.is_done and not self.transcript.segments:
            self.notes.append("no speech was found" + "; vad=false turns the voice detector off" * self._wanted.vad)
        elif self.is_done and self._missed_s:
            times = listed([f"{at} s" for at in self._missed_s], 10)
            self.notes.append(f"words may be missing, since a voice has no text at {times}")

    def close(self) -> None:
        self._recording.close()

    def _voices(self, samples: Samples) -> list[Voice]:
        if not self._wanted.vad:
            return [Voice(0, len(samples))]
        voices, known = self._engine.voices(samples), self._next_voice
        # Without the audio before it, the detector may miss a voice that it has found.
        return [known, *voices] if known is not None and not (voices and voices[0].start < known.end) else voices

    def _transcribe(self, samples: Samples, voices: list[Voice]) -> int:
        """Returns how many samples are done with."""
        engine, offset, language = self._engine, self._recording.position, self.transcript.language
        count = self._voices_max or before_pause(voices)
        self._voices_max = None
        if count < len(voices):
            # A few words are too little to tell the language of the whole recording.
            language = language or engine.encode(samples, "", is_first=not offset).language
            samples, voices = samples[: voices[count].start], voices[:count]
        window = engine.encode(samples, language, is_first=not offset)
        timed = count > 1 or voices[0].end - voices[0].start > UNTIMED_MAX
        decoded, temperature, ratio = self._decode(window, timed=timed)
        if not timed and len(decoded.tokens) >= TOKENS_MAX:  # only a timestamp shows where to go on
            decoded, temperature, ratio = self._decode(window, timed=True)
        is_silence = _is_silence(decoded)
        spans, done = ([], len(samples)) if is_silence else split(decoded.tokens, engine.first_timestamp, len(samples))
        is_doubtful = bool(spans) and (ratio > REPETITIVE or len(spans[-1].tokens) >= TOKENS_MAX)
        spans = [trimmed(span, voices) for span in spans if engine.text(span.tokens).strip()]
        missed = without_text(voices, spans, done) if self._wanted.vad else []
        if count > 1 and not is_silence and (missed or hides_last(voices, spans)):
            self._voices_max = max(1, voices.index(missed[0]) if missed else count - 1)
            return 0
        self._missed_s += [(offset + voice.start) // RATE for voice in missed]
        if is_doubtful:
            self.notes.append(f"the text after {offset / RATE:.0f} s is repetitive or incomplete")
        if spans:
            self._add(window, spans, decoded, temperature, ratio)
        return done

    def _add(self, window: Window, spans: list[Span], decoded: Decoded, temperature: float, ratio: float) -> None:
        engine, transcript, offset = self._engine, self.transcript, self._recording.position
        transcript.language = window.language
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
        for word in window.words(spans) if self._wanted.words else ():
            times = (min(max(at * RATE, spans[0].start), spans[-1].end) for at in (word.start, word.end))
            transcript.words.append(Word(word.word, *(round((offset + at) / RATE, 2) for at in times)))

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
