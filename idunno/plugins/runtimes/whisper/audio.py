# Decodes a recording to Whisper's samples, as far as they are needed.
#
# Rule 1: memory holds one window of samples. A small file can have many hours of them.
# Rule 2: FFmpeg reads nothing but these bytes. Playlists and other formats that name further files
#         are not among FORMATS.
# Rule 3: what is skipped or missing is reported.
from __future__ import annotations

import io
from collections.abc import Generator
from typing import Any, Final, TypeAlias

import av
import numpy as np
import numpy.typing as npt

from idunno.plugins.runtimes.interface.endpoints import ApiError

RATE: Final = 16_000
HOURS_MAX: Final = 12
"""It bounds the text of a recording, and the time that it can take."""
RATE_MIN: Final = 4_000
"""Below this there is no speech, and one packet would be resampled to gigabytes."""
MISSING_S: Final = 1.0
"""Containers round their duration, and count the codec's padding."""
FORMATS: Final = "aac,aiff,amr,asf,au,avi,caf,flac,matroska,mov,mp3,mpeg,mpegts,ogg,w64,wav"
"""FFmpeg's names: matroska includes webm, and mov includes mp4 and m4a."""
_ANY_METADATA: Final[dict[str, Any]] = {"metadata_errors": "ignore"} if int(av.__version__.split(".")[0]) < 19 else {}
"""Without this, PyAV before 19 refuses a file whose tags are not UTF-8. Later ones lack the
argument, and take such a file."""

Samples: TypeAlias = npt.NDArray[np.float32]


class Recording:
    """All methods raise ApiError."""

    def __init__(self, content: bytes) -> None:
        self.position = 0  # of the first sample that `peek` returns
        self.notes: list[str] = []
        self._samples: Samples = np.zeros(0, np.float32)
        self._decoded = self._decode(content)

    def peek(self, count: int) -> Samples:
        """The next samples; fewer only at the end."""
        parts, size = [self._samples], len(self._samples)
        while size < count and (part := next(self._decoded, None)) is not None:
            parts.append(part)
            size += len(part)
        self._samples = np.concatenate(parts)
        return self._samples[:count]

    def skip(self, count: int) -> None:
        """Drop samples that `peek` has returned."""
        self._samples, self.position = self._samples[count:], self.position + count

    def close(self) -> None:
        self._decoded.close()

    def _decode(self, content: bytes) -> Generator[Samples, None, None]:
        allowed = {"format_whitelist": FORMATS, "protocol_whitelist": "none"}
        try:
            container = av.open(io.BytesIO(content), "r", container_options=allowed, **_ANY_METADATA)
        except (av.FFmpegError, ValueError) as error:  # the second: it has sought before the start
            raise _refusal(
                "is not audio in a supported format, or is truncated: use wav, mp3, m4a, ogg, flac, webm or mp4"
            ) from error
        with container:
            tracks, count = container.streams.audio, 0
            if not tracks:
                raise _refusal("has no audio track")
            if len(tracks) > 1:
                self.notes.append(f"the file has {len(tracks)} audio tracks, of which the first was transcribed")
            declared_s = float((tracks[0].duration or 0) * (tracks[0].time_base or 0))
            _check_duration(declared_s or (container.duration or 0) / av.time_base)
            try:
                for frame in _resampled(self._frames(container, tracks[0])):
                    count += frame.samples
                    _check_duration(count / RATE)
                    yield frame.to_ndarray()[0].astype(np.float32) / 32768
            except av.FFmpegError as error:
                raise _refusal(f"has audio that cannot be converted to mono: {error.strerror}") from error
        if not count:
            raise _refusal("has no audio that can be decoded: it is empty, damaged or encrypted")
        if declared_s - count / RATE > MISSING_S:
            self.notes.append(
                f"the file may be truncated: it has {count / RATE:.1f} s of audio, not {declared_s:.1f} s"
            )

    def _frames(self, container: Any, track: Any) -> Generator[Any, None, None]:
        damaged = 0
        try:
            for packet in container.demux(track):
                try:
                    yield from packet.decode()
                except av.FFmpegError:
                    damaged += 1
        except (av.FFmpegError, IndexError):  # the second: a track has appeared in the middle
            self.notes.append("the file is damaged, and was transcribed up to there")
        if damaged:
            self.notes.append(f"damaged packets of audio were skipped: {damaged}")


def _resampled(frames: Generator[Any, None, None]) -> Generator[Any, None, None]:
    """Files that were joined may change their rate or channels."""
    resampler, form = av.AudioResampler(), None
    for frame in frames:
        if form != (form := (frame.format.name, frame.layout.name, frame.sample_rate)):
            if frame.sample_rate < RATE_MIN:
                raise _refusal(f"has a sample rate of {frame.sample_rate} Hz, and speech needs {RATE_MIN} Hz")
            yield from resampler.resample(None)
            resampler = av.AudioResampler("s16", "mono", RATE)
        frame.pts = None
        yield from resampler.resample(frame)
    yield from resampler.resample(None)


def _check_duration(seconds: float) -> None:
    if seconds > HOURS_MAX * 3600:
        raise _refusal(f"is longer than {HOURS_MAX} hours: split it")


def _refusal(why: str) -> ApiError:
    return ApiError(f"the file {why}", code="invalid_audio", param="file")
