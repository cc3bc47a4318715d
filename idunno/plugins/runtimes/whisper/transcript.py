# A transcript, and the formats of the OpenAI API for it.
from __future__ import annotations

import html
from typing import Any

import msgspec


class Word(msgspec.Struct, frozen=True):
    word: str
    start: float
    end: float


class Segment(msgspec.Struct, frozen=True, kw_only=True):
    """Times are in seconds. The last four fields are those of its window."""

    id: int
    seek: int  # the start of its window, in hundredths of a second
    start: float
    end: float
    text: str
    tokens: list[int]
    temperature: float
    avg_logprob: float
    compression_ratio: float
    no_speech_prob: float


class Transcript(msgspec.Struct):
    language: str = ""  # "": it was neither given nor detected, because nobody speaks
    duration: float = 0.0
    segments: list[Segment] = []
    words: list[Word] = []

    @property
    def text(self) -> str:
        return "".join(segment.text for segment in self.segments).strip()

    def verbose(self, *, with_words: bool) -> dict[str, Any]:
        found = {"task": "transcribe", "language": self.language, "duration": self.duration, "text": self.text}
        timed = {"segments": self.segments} | ({"words": self.words} if with_words else {})
        return found | dict(msgspec.to_builtins(timed))

    def written(self, response_format: str) -> str:
        """The subtitles in this format; for any other, the text."""
        if response_format == "srt":
            # SRT has no escapes, and an arrow would make a line a time range.
            return "".join(f"{one.id + 1}\n{_cue(one, ',', one.text.replace('-->', '→'))}" for one in self.segments)
        if response_format == "vtt":
            return "WEBVTT\n\n" + "".join(_cue(one, ".", html.escape(one.text, quote=False)) for one in self.segments)
        return self.text


def _cue(segment: Segment, point: str, text: str) -> str:
    return f"{_time(segment.start, point)} --> {_time(segment.end, point)}\n{' '.join(text.split())}\n\n"


def _time(seconds: float, point: str) -> str:
    whole, ms = divmod(round(seconds * 1000), 1000)
    return f"{whole // 3600:02}:{whole // 60 % 60:02}:{whole % 60:02}{point}{ms:03}"
