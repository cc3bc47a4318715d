# Answers /v1/audio/transcriptions, and the rows of predictions and jobs.
#
# Rule 1: one thread runs the engine, and each recording has one window in its queue. So they take
#         turns, and a window may take longer than any timeout of the process.
from __future__ import annotations

from collections.abc import Generator
from concurrent.futures import ThreadPoolExecutor
from typing import Annotated, Any, Final, Literal

import msgspec

from idunno.plugins.runtimes.interface import SPEECH, Exhausted, Parameter, Predictor, listed
from idunno.plugins.runtimes.interface.endpoints import (
    TRANSCRIPTIONS,
    WAIT,
    ApiError,
    Call,
    Reply,
    Steps,
    Wait,
    request_fields,
)
from idunno.plugins.runtimes.whisper.transcript import Transcript
from idunno.plugins.runtimes.whisper.windows import Engine, Transcription, Wanted

PROMPT_TOKENS_MAX: Final = 223
PROMPT_CHARACTERS_MAX: Final = 10_000
"""Only the end of a prompt counts, so no more is tokenized."""
OPEN_BYTES_MAX: Final = 512 * 1024 * 1024
"""The limit on the memory of the live requests in one process."""
WINDOW_BYTES: Final = 4 * 1024 * 1024
"""What a request needs beside its file: a window of samples, and a decoder."""
PARAMETERS: Final = (
    Parameter("language", "str", ""),
    Parameter("prompt", "str", ""),
    Parameter("temperature", "float", 0.0),
    Parameter("response_format", "str", "json"),
    Parameter("timestamp_granularities", "list[str]", []),
    Parameter("vad", "bool", True),
)
_Granularity = Literal["segment", "word"]


class Fields(msgspec.Struct, frozen=True):
    language: str = ""
    prompt: str = ""
    temperature: Annotated[float, msgspec.Meta(ge=0, le=1)] = 0.0
    response_format: Literal["json", "text", "srt", "vtt", "verbose_json"] = "json"
    timestamp_granularities: list[_Granularity] | _Granularity = []
    stream: bool = False
    vad: bool = True

    @property
    def has_times(self) -> bool:
        return self.response_format not in ("json", "text")

    @property
    def has_words(self) -> bool:
        return "word" in self.timestamp_granularities


def predictor(engine: Engine, language: str) -> Predictor:
    """`language`: of the recordings whose request names none. Raises ApiError."""
    speech = _Speech(engine, language)
    return Predictor(
        speech.predict,
        "bytes",
        stepwise=True,
        parameters=PARAMETERS,
        one_at_a_time="each recording is transcribed by itself",
        task=SPEECH,
        handlers={TRANSCRIPTIONS: speech.respond},
    )


class _Speech:
    def __init__(self, engine: Engine, language: str) -> None:
        self._engine, self._thread, self._open_bytes = engine, ThreadPoolExecutor(1), 0
        self._language = self._code_of(language)

    def respond(self, call: Call) -> Steps:
        fields = _fields(call)
        transcript, note = yield from self._transcribe(call, fields)
        if fields.stream:
            yield {"type": "transcript.text.done", "text": transcript.text} | ({"note": note} if note else {})
            return Reply(None, note)
        if fields.response_format == "verbose_json":
            return Reply(transcript.verbose(with_words=fields.has_words), note)
        if fields.response_format == "json":
            return Reply({"text": transcript.text}, note)
        return Reply(transcript.written(fields.response_format) + "\n" * (fields.response_format == "text"), note)

    def predict(self, call: Call) -> Steps:
        fields = _fields(call)
        transcript, note = yield from self._transcribe(call, fields)
        text = transcript.written(fields.response_format)
        output: dict[str, Any] = {"text": text, "language": transcript.language, "duration": transcript.duration}
        if fields.response_format == "verbose_json":
            output |= transcript.verbose(with_words=fields.has_words)
        return Reply(output | {"note": note}, note)

    def _transcribe(self, call: Call, fields: Fields) -> Generator[dict[str, Any] | Wait, None, tuple[Transcript, str]]:
        """Returns the transcript, and a warning."""
        prompt = self._engine.tokens(f" {fields.prompt[-PROMPT_CHARACTERS_MAX:].strip()}".rstrip())
        language, ending = self._code_of(fields.language) or self._language, prompt[-PROMPT_TOKENS_MAX:]
        wanted = Wanted(language, ending, fields.temperature, fields.has_words, fields.vad)
        size = len(call.file) + WINDOW_BYTES if call.is_live else 0
        if self._open_bytes + size > OPEN_BYTES_MAX:
            raise Exhausted(f"the model's process has {OPEN_BYTES_MAX >> 20} MiB of recordings open: try again later")
        work, sent = Transcription(self._engine, call.file, wanted), 0
        if ending != prompt:
            work.notes.append(f"only the last {PROMPT_TOKENS_MAX} tokens of the prompt were used")
        self._open_bytes += size
        try:
            while not work.is_done:
                yield from self._step(work, call)
                for segment in work.transcript.segments[sent:] if fields.stream else ():
                    yield {"type": "transcript.text.delta", "delta": segment.text if sent else segment.text.lstrip()}
                    sent += 1
        finally:
            self._open_bytes -= size
            work.is_cancelled = True
            self._thread.submit(work.close)
        return work.transcript, "; ".join(work.notes)

    def _step(self, work: Transcription, call: Call) -> Generator[Wait, None, None]:
        step = self._thread.submit(work.step)
        step.add_done_callback(lambda _: call.wake())
        try:
            while not step.done():
                yield WAIT
        finally:
            step.cancel()
        step.result()

    def _code_of(self, language: str) -> str:
        """Raises ApiError. Browsers send codes such as en-US."""
        code, known = language.strip().lower().replace("_", "-").partition("-")[0], self._engine.languages
        if code and code not in known:
            raise ApiError(f"the model has no language {language[:40]!r}: use {listed(known, 12)}", param="language")
        return code


def _fields(call: Call) -> Fields:
    """Raises ApiError."""
    if not call.file:
        raise ApiError("the file is empty", code="invalid_audio", param="file")
    request_fields.refuse(call.body, request_fields.TRANSCRIPTION, "Whisper")
    fields = call.read(Fields)
    if fields.has_words and fields.response_format != "verbose_json":
        raise ApiError("the times of words need response_format=verbose_json", param="timestamp_granularities")
    if fields.stream and fields.has_times:
        raise ApiError("a stream has only the text: use response_format=json, or no stream", param="stream")
    return fields
