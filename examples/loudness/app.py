"""Measures how loud a recording is. ffmpeg decodes it, so it may have any audio or video format."""

import array
import math
import subprocess
import tempfile

from flask import Flask, request

RATE = 16_000
app = Flask(__name__)


def decode(recording: bytes) -> array.array:
    """Its samples, as a speech model would take them. There are none if it is no recording."""
    with tempfile.NamedTemporaryFile() as file:  # ffmpeg must seek in some formats
        file.write(recording)
        file.flush()
        command = ["ffmpeg", "-v", "error", "-i", file.name, "-ac", "1", "-ar", str(RATE), "-f", "f32le", "-"]
        done = subprocess.run(command, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, timeout=20)
    return array.array("f", done.stdout)


@app.post("/measure")
def measure():
    samples = decode(request.get_data())
    if not samples:
        return {"error": "the body is no recording"}, 400
    power = sum(sample * sample for sample in samples) / len(samples)
    return {"seconds": round(len(samples) / RATE, 2), "decibels": round(10 * math.log10(power + 1e-12), 1)}
