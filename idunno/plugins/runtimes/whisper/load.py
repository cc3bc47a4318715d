# Loads a Whisper model into faster-whisper.
#
# Why: its `transcribe` holds all samples and features of a recording in memory, gigabytes for a few
#      hours, and cannot stop between windows. So windows.py calls the steps below it.
from __future__ import annotations

from collections.abc import Sequence
from typing import Any, Final

import numpy as np
from faster_whisper import WhisperModel
from faster_whisper.audio import pad_or_trim
from faster_whisper.feature_extractor import FeatureExtractor
from faster_whisper.tokenizer import Tokenizer
from faster_whisper.vad import VadOptions, get_speech_timestamps

from idunno.plugins.runtimes.interface import ModelFailed, Predictor, Setup
from idunno.plugins.runtimes.whisper.audio import RATE, Samples
from idunno.plugins.runtimes.whisper.find import TOKENIZER
from idunno.plugins.runtimes.whisper.handlers import predictor
from idunno.plugins.runtimes.whisper.transcript import Word
from idunno.plugins.runtimes.whisper.voices import MARGIN, Span, Voice
from idunno.plugins.runtimes.whisper.windows import WINDOW, Decoded

VOICE: Final = VadOptions(threshold=0.35, min_silence_duration_ms=400, speech_pad_ms=1000 * MARGIN // RATE)
"""The threshold is below the default of 0.5, because lost speech is worse than invented text."""
OPENING_MARKS: Final = "\"'“¿([{-"
CLOSING_MARKS: Final = "\"'.。,，!！?？:：”)]}、"


def load(setup: Setup) -> Predictor:
    if not (setup.folder / TOKENIZER).is_file() or not (setup.folder / "model.bin").is_file():
        # faster-whisper would ask the hub for what is missing.
        raise ModelFailed(f"the model has no model.bin or no {TOKENIZER}: deploy its folder or repository again")
    compute_type = setup.settings.get("compute_type", "float32")
    model = WhisperModel(str(setup.folder), "cpu", compute_type=compute_type, cpu_threads=setup.threads)
    return predictor(FasterWhisper(model), setup.settings.get("language", ""))


class FasterWhisper:
    """Implements Engine."""

    def __init__(self, model: Any) -> None:
        self._model, self._features = model, FeatureExtractor(model.model.n_mels)
        self._tokenizer, token_of = Tokenizer(model.hf_tokenizer, False), model.hf_tokenizer.token_to_id
        self.languages: Sequence[str] = [code for code in model.supported_languages if token_of(f"<|{code}|>")]
        self.first_timestamp: int = self._tokenizer.timestamp_begin
        self.voices(np.zeros(RATE, np.float32))  # loads the detector

    def tokens(self, text: str) -> list[int]:
        """Without special tokens, which would be commands."""
        return [token for token in self._tokenizer.encode(text) if token < self._tokenizer.eot]

    def text(self, tokens: Sequence[int]) -> str:
        return str(self._tokenizer.decode(tokens))

    def voices(self, samples: Samples) -> list[Voice]:
        # The detector misses quiet voices that Whisper understands.
        louder = samples / max(float(np.abs(samples).max()), 0.01)
        return [Voice(int(speech["start"]), int(speech["end"])) for speech in get_speech_timestamps(louder, VOICE)]

    def encode(self, samples: Samples, language: str, *, is_first: bool) -> _Window:
        # As transformers does: fine-tuned models are trained on clips with padded samples, but the
        # last window of a longer recording loses words unless its features are padded instead.
        size = WINDOW if is_first else max(len(samples), self._features.n_fft)
        features = pad_or_trim(self._features(np.pad(samples, (0, size - len(samples))), padding=0))
        return _Window(self._model, self._model.encode(features), len(samples) // self._features.hop_length, language)


class _Window:
    def __init__(self, model: Any, encoded: Any, frames: int, language: str) -> None:
        self._model, self._encoded, self._frames = model, encoded, frames
        is_multilingual = model.model.is_multilingual
        self.language = language or (model.model.detect_language(encoded)[0][0][0][2:-2] if is_multilingual else "en")
        self._tokenizer = Tokenizer(model.hf_tokenizer, is_multilingual, "transcribe", self.language)

    def decode(self, prompt: Sequence[int], temperature: float, *, timed: bool) -> Decoded:
        start = self._model.get_prompt(self._tokenizer, list(prompt), without_timestamps=not timed)
        sampling = {"sampling_topk": 0, "sampling_temperature": temperature} if temperature else {}
        (result,) = self._model.model.generate(
            self._encoded, [start], beam_size=1, return_scores=True, return_no_speech_prob=True, **sampling
        )
        tokens = result.sequences_ids[0]
        # The score leaves the end of the text out of its count, and Whisper's average does not.
        average = result.scores[0] * len(tokens) / (len(tokens) + 1) if tokens else 0.0
        return Decoded(tokens, average, result.no_speech_prob)

    def words(self, spans: Sequence[Span]) -> list[Word]:
        found: list[dict[str, Any]] = [
            {"seek": 0, "start": one.start / RATE, "end": one.end / RATE, "tokens": one.tokens} for one in spans
        ]
        arguments = self._tokenizer, self._encoded, self._frames, OPENING_MARKS, CLOSING_MARKS
        self._model.add_word_timestamps([found], *arguments, last_speech_timestamp=0.0)
        words = (word for segment in found for word in segment["words"])
        return [Word(word["word"].strip(), float(word["start"]), float(word["end"])) for word in words]
