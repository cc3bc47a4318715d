# Recordings in the formats that users have, made with PyAV.
from __future__ import annotations

import io

import av
import numpy as np

RATE = 16_000
CODECS = {
    "wav": ("wav", "pcm_s16le"),
    "mp3": ("mp3", "libmp3lame"),
    "m4a": ("ipod", "aac"),
    "mp4": ("mp4", "aac"),
    "webm": ("webm", "libopus"),
    "ogg": ("ogg", "libopus"),
    "flac": ("flac", "flac"),
}


def recording(samples, suffix="wav", rate=RATE, layout="mono"):
    """A file of these mono samples, which have 16 kHz. An mp4 has a video as its first track."""
    form, codec = CODECS[suffix]
    with av.open(file := io.BytesIO(), "w", form) as container:
        video = container.add_stream("mpeg4", 1, width=16, height=16) if suffix == "mp4" else None
        audio = container.add_stream(codec, rate, layout=layout)
        if video is not None:
            container.mux(video.encode(av.VideoFrame.from_ndarray(np.zeros((16, 16, 3), np.uint8))))
            container.mux(video.encode(None))
        container.start_encoding()
        for at in range(0, len(samples), RATE):
            frame = av.AudioFrame.from_ndarray(np.float32(samples[None, at : at + RATE]), "flt", "mono")
            frame.sample_rate, frame.pts = RATE, at
            container.mux(audio.encode(frame))
        container.mux(audio.encode(None))
    return file.getvalue()


def tone(seconds, hertz=440):
    return np.float32(0.5 * np.sin(2 * np.pi * hertz * np.arange(round(seconds * RATE)) / RATE))


def silence(seconds):
    return np.zeros(round(seconds * RATE), np.float32)
