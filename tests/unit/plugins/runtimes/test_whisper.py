# Whisper models, with real files and a fake engine. In its recordings, a word is a constant level.
from __future__ import annotations

import io
import itertools
import json
import sys
import threading
import zipfile
from functools import partial
from types import SimpleNamespace

import numpy as np
import pytest

from idunno.base.errors import Cancelled, InvalidArgument
from idunno.ipc.control import Run
from idunno.models.kinds import select
from idunno.models.kinds.repositories import Choices, Repository
from idunno.models.openai import TRANSCRIPTIONS, ApiError
from idunno.models.options import Options
from idunno.models.signature import SPEECH, rules_of
from idunno.plugins.runtimes.whisper import audio, handlers
from idunno.plugins.runtimes.whisper.transcript import Word
from idunno.plugins.runtimes.whisper.voices import Voice
from idunno.plugins.runtimes.whisper.windows import TICK, TOKENS_MAX, WINDOW, Decoded, split
from idunno.runner.calls import _predict_in_steps
from idunno.runner.interface.calls import Calls
from idunno.runner.jobs.tasks import Tasks
from idunno.runner.jobs.time_slicer import TimeSlicer
from tests.support.python_models import serve, write  # noqa: F401
from tests.support.samples.recordings import CODECS, RATE, recording, silence, tone

TIME = 1000
CONVERTED = {"config.json": '{"suppress_ids": []}', "model.bin": "", "tokenizer.json": "", "vocabulary.txt": ""}
ORIGINAL = {"config.json": '{"model_type": "whisper"}', "model.safetensors": "", "tokenizer.json": ""}


class Engine:
    languages, first_timestamp = ("en", "de"), TIME

    def __init__(self):
        self.windows, self.decodes, self.turns, self.instead = [], [], None, {}
        self.distort = list

    def tokens(self, text):
        return list(text.encode())

    def text(self, tokens):
        return "".join(" <a> --> b\n\n" if token == 9 else f" w{token}" for token in tokens if token < TIME)

    def voices(self, samples):
        edges = np.flatnonzero(np.diff(samples != 0, prepend=False, append=False))
        return [Voice(*one) for one in edges.reshape(-1, 2).tolist()]

    def encode(self, samples, language, *, is_first):
        assert self.turns is None or self.turns.acquire(timeout=10)
        self.windows.append(round(10 * float(samples[0])))

        def decode(prompt, temperature, *, timed):
            self.decodes.append((bytes(prompt), temperature, timed))
            tokens, at = [], 0
            for level, run in itertools.groupby(np.rint(10 * samples[::TICK]).astype(int).tolist()):
                start, at = at, at + len(list(run))
                tokens += [TIME + start] * (level > 0) + [level, TIME + at] * (level > 0 and at * TICK < WINDOW)
            tokens = self.distort(tokens)
            return Decoded(self.instead.get((temperature, timed), [t for t in tokens if timed or t < TIME]), -0.1, 0.0)

        def words(spans):
            return [Word(self.text(span.tokens).strip(), span.start / RATE, span.end / RATE) for span in spans]

        return SimpleNamespace(language=language or "de", decode=decode, words=words)


def spoken(*words):
    """Each word is its level and its seconds. The level 0 is silence."""
    return recording(np.concatenate([silence(seconds) + level / 10 for level, seconds in words]))


SHORT = spoken((1, 1), (2, 0.5))
LONG = spoken((1, 20), (2, 20), (3, 5), (0, 65), (4, 2))


@pytest.fixture
def engine():
    return Engine()


@pytest.fixture
def whisper(serve, engine, tmp_path, monkeypatch):  # noqa: F811
    module = SimpleNamespace(load=lambda setup: handlers.predictor(engine, setup.settings["language"]))
    monkeypatch.setitem(sys.modules, "idunno.plugins.runtimes.whisper.load", module)
    return serve(write(tmp_path / "whisper", CONVERTED))


def selected(files, task="", **choices):
    repository = Repository("hf:a/b", dict.fromkeys(files, 1), lambda name: files[name].encode(), task)
    return select(repository, Choices(**choices))[1]


def without(files, name):
    return {other: content for other, content in files.items() if other != name}


def decoded(content):
    file = audio.Recording(content)
    return file.peek(100 * RATE), file.notes


def test_a_converted_model_is_taken_as_it_is():
    found = selected(CONVERTED | {"README.md": ""}, quantize="int8", options={"language": "de"})
    assert (sorted(found.files), found.conversion) == (sorted(CONVERTED), None)
    assert found.settings == {"compute_type": "int8", "language": "de"}


def test_only_one_copy_of_the_weights_is_converted():
    others = {"pytorch_model.bin": "", "model.fp32-00001-of-00002.safetensors": "", "vocab.json": ""}
    found = selected(ORIGINAL | others)
    assert sorted(found.files) == sorted(found.conversion.replaces) == sorted(ORIGINAL)
    assert found.settings["compute_type"] == "float32"
    assert not any("torch" in one for one in found.conversion.requirements)


def test_a_fine_tuned_model_may_have_shards_a_language_and_no_tokenizer_json():
    index = {"model.safetensors.index.json": '{"weight_map": {"a": "1.safetensors", "b": "1.safetensors"}}'}
    files = index | dict.fromkeys(("1.safetensors", "vocab.json", "merges.txt", "added_tokens.json"), "")
    files |= {"config.json": ORIGINAL["config.json"], "generation_config.json": '{"language": "hindi"}'}
    with pytest.raises(InvalidArgument, match="--option language="):
        selected(files)
    for language in ("hi", ""):
        assert sorted(selected(files, options={"language": language}).files) == sorted(files)


@pytest.mark.parametrize(
    ("files", "choices", "why"),
    [
        (without(CONVERTED, "tokenizer.json"), {}, "has no tokenizer.json"),
        (without(ORIGINAL, "model.safetensors") | {"pytorch_model.bin": ""}, {}, "save_pretrained"),
        (ORIGINAL, {"quantize": "int4"}, "use int8"),
        (ORIGINAL, {"options": {"beams": "5"}}, "has no option beams"),
        (
            ORIGINAL | {"config.json": '{"architectures": ["Wav2Vec2ForCTC"]}'},
            {},
            "only Whisper.*idunno docs hub-recipes",
        ),
        ({"model.nemo": ""}, {"task": SPEECH}, "only Whisper"),
    ],
)
def test_what_cannot_be_served_is_refused_with_the_way_out(files, choices, why):
    with pytest.raises(InvalidArgument, match=why):
        selected(files, **choices)


@pytest.mark.parametrize("suffix", CODECS)
@pytest.mark.sampled
def test_each_format_becomes_mono_at_16_khz(suffix):
    samples, notes = decoded(recording(tone(1), suffix, 48_000, "stereo"))
    assert len(samples) == pytest.approx(RATE, rel=0.03)
    assert np.abs(np.fft.rfft(samples[:RATE], RATE)).argmax() == 440
    assert not notes


def test_joined_files_may_change_their_rate():
    samples, _ = decoded(recording(tone(1), "mp3", 44_100, "stereo") + recording(tone(1), "mp3", 22_050))
    assert len(samples) == pytest.approx(2 * RATE, rel=0.1)


@pytest.mark.parametrize("suffix", ["wav", "flac", "webm"])
def test_tags_need_not_be_utf_8(suffix):
    content = recording(tone(1), suffix)
    assert b"Lavf" in content  # the tag with the name of the writer
    samples, notes = decoded(content.replace(b"Lavf", b"K\xf6ln"))
    assert (samples.tolist(), notes) == (decoded(content)[0].tolist(), [])


def test_a_truncated_file_is_decoded_with_a_warning():
    content = recording(tone(4), "flac")
    samples, notes = decoded(content[: len(content) // 2])
    assert 0 < len(samples) < 3 * RATE
    assert "may be truncated" in notes[-1]


@pytest.mark.parametrize(
    "playlist",
    ["ffconcat version 1.0\nfile a.wav\n", "#EXTM3U\n#EXT-X-TARGETDURATION:2\n#EXTINF:2,\na.wav\n#EXT-X-ENDLIST\n"],
)
def test_a_playlist_opens_no_other_file(playlist, tmp_path, monkeypatch):
    monkeypatch.chdir(write(tmp_path, {"a.wav": SHORT}))
    with pytest.raises(ApiError, match="not audio in a supported format"):
        decoded(playlist.encode())


@pytest.mark.parametrize("is_declared", [True, False])
def test_the_limit_of_the_duration_holds_whatever_the_file_declares(is_declared, monkeypatch):
    monkeypatch.setattr(audio, "HOURS_MAX", 2 / 3600)
    content = bytearray(recording(silence(4), "flac"))
    content[22:26] = content[22:26] if is_declared else bytes(4)  # the number of samples
    with pytest.raises(ApiError, match="is longer than"):
        audio.Recording(bytes(content)).peek(1 if is_declared else 4 * RATE)


@pytest.mark.parametrize(
    ("tokens", "spans", "done"),
    [
        ([1, 2], [(0, 100)], 100),
        ([TIME + 5, 1], [(5, 100)], 100),
        ([TIME, 1, TIME + 10], [(0, 10)], 100),
        ([TIME, 1, TIME + 10, TIME + 12, 2, TIME + 400], [(0, 10), (12, 100)], 100),
        ([TIME, 1, TIME + 10, TIME + 12], [(0, 10)], 10),
        ([TIME, 1, TIME + 10, TIME + 12, 2], [(0, 10)], 10),
        ([TIME, 1, TIME, TIME], [(0, 100)], 100),
        ([TIME, *[1] * TOKENS_MAX, TIME + 10], [(0, 10)], 10),
    ],
)
def test_a_window_always_advances_and_keeps_only_complete_segments(tokens, spans, done):
    found, samples = split(tokens, TIME, 100 * TICK)
    assert ([(one.start / TICK, one.end / TICK) for one in found], samples / TICK) == (spans, done)


def test_each_word_of_a_long_recording_comes_once_at_its_time(whisper, engine):
    found = whisper.call(TRANSCRIPTIONS, LONG, response_format="verbose_json", timestamp_granularities=["word"])
    times = [(0, 20), (20, 40), (40, 45), (110, 112)]
    assert (found["text"], found["language"], found["duration"]) == ("w1 w2 w3 w4", "de", 112)
    assert [(one["start"], one["end"]) for one in found["segments"]] == times
    assert [(one["start"], one["end"]) for one in found["words"]] == times
    assert engine.windows == [1, 2, 4]  # none of silence


def segments(whisper, *words):
    found = whisper.call(TRANSCRIPTIONS, spoken(*words), response_format="verbose_json")
    assert whisper.call(TRANSCRIPTIONS, spoken(*words))["text"] == found["text"]
    return [(one["text"].strip(), one["start"], one["end"]) for one in found["segments"]]


@pytest.mark.parametrize("pause", [2, 8, 20, 45])
@pytest.mark.sampled
def test_no_segment_spans_a_long_pause(whisper, engine, pause):
    engine.distort = lambda tokens: [TIME, *(one for one in tokens if one < TIME), TIME + 1499]  # the whole window
    found = segments(whisper, (0, 4), (1, 1), (0, pause), (2, 9), (0, 6))
    assert found == [("w1", 4, 5), ("w2", 5 + pause, 14 + pause)]


@pytest.mark.parametrize("kept", [slice(3), slice(-3, None)])
def test_a_voice_that_whisper_skips_is_decoded_again(whisper, engine, kept):
    engine.distort = lambda tokens: tokens[kept]
    assert segments(whisper, (1, 3), (0, 1), (2, 1), (0, 1), (3, 1)) == [("w1", 0, 3), ("w2", 4, 5), ("w3", 6, 7)]
    assert not whisper.note


def test_a_last_word_is_decoded_again_if_the_segment_before_it_is_only_stretched(whisper, engine):
    engine.distort = lambda tokens: [TIME, next(one for one in tokens if one < TIME), TIME + 1499]
    assert segments(whisper, (1, 3), (0, 1), (2, 1)) == [("w1", 0, 3), ("w2", 4, 5)]


def test_a_voice_that_never_gets_a_text_is_reported(whisper, engine):
    engine.distort = lambda tokens: [one for one in tokens if one != 2]
    assert segments(whisper, (1, 3), (0, 1), (2, 1), (0, 1), (3, 1)) == [("w1", 0, 3), ("w3", 6, 7)]
    assert whisper.note.endswith("no text at 4 s")


def test_a_voice_is_kept_if_the_detector_misses_it_at_the_start_of_a_window(whisper, engine):
    voices = engine.voices
    engine.voices = lambda samples: [one for one in voices(samples) if one.start]
    assert segments(whisper, (0, 1), (1, 1), (0, 3), (2, 1)) == [("w1", 1, 2), ("w2", 5, 6)]


def test_the_formats(whisper):
    def written(name, file=SHORT):
        return whisper.call(TRANSCRIPTIONS, file, response_format=name)

    assert (written("json"), written("text")) == ({"text": "w1 w2"}, "w1 w2\n")
    cues = "1\n00:00:00,000 --> 00:00:07,000\nw1\n\n2\n00:00:07,000 --> 00:00:07,500\nw2\n\n"
    assert written("srt", spoken((1, 7), (2, 0.5))) == cues
    assert written("vtt", spoken((9, 1))) == "WEBVTT\n\n00:00:00.000 --> 00:00:01.000\n&lt;a&gt; --&gt; b\n\n"
    assert written("srt", spoken((9, 1))).endswith(",000\n<a> → b\n\n")


def test_a_stream_has_each_segment_and_then_the_text(whisper):
    *deltas, done = whisper.call(TRANSCRIPTIONS, LONG, stream="true")
    assert [one["delta"] for one in deltas] == ["w1", " w2", " w3", " w4"]
    assert done == {"type": "transcript.text.done", "text": "w1 w2 w3 w4"}


def test_the_fields_reach_the_engine(whisper, engine):
    whisper.call(TRANSCRIPTIONS, SHORT, translate="False", beam_size="1", task="transcribe", hotwords="")
    fields = {"language": "en-US", "prompt": "x" * 300 + "end", "temperature": "0.5", "user": "ignored"}
    assert whisper.call(TRANSCRIPTIONS, SHORT, response_format="verbose_json", **fields)["language"] == "en"
    assert engine.decodes == [(b"", 0, False), (b"x" * 220 + b"end", 0.5, False)]
    assert "only the last 223 tokens" in whisper.note


def test_a_form_may_spell_a_default_in_any_way(whisper):
    fields = {"repetition_penalty": "1.0", "offset_t": "0.0", "translate": "0", "include": [""], "best_of": "-1"}
    assert whisper.call(TRANSCRIPTIONS, SHORT, **fields) == {"text": "w1 w2"}
    for name, value in {"repetition_penalty": "1.1", "translate": "1", "hotwords": "0", "include": ["x"]}.items():
        with pytest.raises(ApiError, match=name):
            whisper.call(TRANSCRIPTIONS, SHORT, **{name: value})


def test_silence_is_an_empty_text_and_never_reaches_the_model(whisper, engine):
    assert whisper.call(TRANSCRIPTIONS, spoken((0, 1))) == {"text": ""}
    assert (engine.windows, whisper.note[:19]) == ([], "no speech was found")
    whisper.call(TRANSCRIPTIONS, spoken((0, 1)), vad="false")
    assert engine.windows == [0]


def test_a_loop_is_sampled_again_and_a_text_that_may_be_cut_gets_timestamps(whisper, engine):
    engine.instead = {
        (0, False): [1] * 100,
        (0.2, False): np.random.default_rng(0).permutation(TIME)[:TOKENS_MAX].tolist(),
    }
    assert whisper.call(TRANSCRIPTIONS, SHORT) == {"text": "w1 w2"}
    assert [one[1:] for one in engine.decodes] == [(0, False), (0.2, False), (0, True)]


@pytest.mark.parametrize(
    ("file", "fields", "param"),
    [
        (b"no audio", {}, "file"),
        (recording(silence(0)), {}, "file"),
        (recording(silence(1), rate=1000), {}, "file"),
        (SHORT, {"language": "klingon"}, "language"),
        (SHORT, {"temperature": "nan"}, "temperature"),
        (SHORT, {"response_format": "diarized_json"}, "response_format"),
        (SHORT, {"timestamp_granularities": "word"}, "timestamp_granularities"),
        (SHORT, {"translate": "true"}, "translate"),
        (SHORT, {"hotwords": "idunno"}, "hotwords"),
        (SHORT, {"include": ["logprobs"]}, "include"),
        (SHORT, {"chunking_strategy[type]": "server_vad"}, "chunking_strategy"),
        (SHORT, {"stream": "true", "response_format": "srt"}, "stream"),
    ],
    ids=lambda value: "file" if isinstance(value, bytes) else None,
)
@pytest.mark.sampled
def test_a_bad_request_names_its_field(whisper, file, fields, param):
    with pytest.raises(ApiError) as caught:
        whisper.call(TRANSCRIPTIONS, file, **fields)
    assert (caught.value.http_status, caught.value.param) == (400, param)


def test_recordings_take_turns_and_a_cancelled_one_stops(whisper, engine, monkeypatch):
    monkeypatch.setattr(handlers, "OPEN_BYTES_MAX", len(LONG) + len(SHORT) + 2 * handlers.WINDOW_BYTES)
    calls, handler, engine.turns = Calls(), whisper.handler(TRANSCRIPTIONS), threading.Semaphore(0)
    long, short, third = (calls.open(n, handler, {}, file) for n, file in enumerate([LONG, spoken((7, 1)), SHORT]))
    for call in (long, short, third):
        calls.advance([call], 0)  # it returns although the engine is busy
    assert third.ending.failure.status == 429
    engine.turns.release(2)
    while short.ending is None:
        calls.advance([long, short])
    calls.close(0)
    engine.turns.release(9)
    assert whisper.call(TRANSCRIPTIONS, spoken((8, 1))) == {"text": "w8"}
    assert engine.windows in ([1, 7, 8], [1, 7, 2, 8])


def test_a_job_skips_stray_files_and_fails_only_the_rows_of_bad_ones(whisper):
    files = {"a.wav": SHORT, "b.mp3": b"junk", "c.wav": b"", "notes.txt": b"", "cover.jpg": b"", ".DS_Store": b""}
    with zipfile.ZipFile(content := io.BytesIO(), "w") as archive:
        for name, file in files.items():
            archive.writestr(name, file)
    good, junk, empty = whisper(content.getvalue(), "zip", task_rows=1, params={"language": "en"})
    assert good == {"text": "w1 w2", "language": "en", "duration": 1.5, "note": ""}
    assert (junk[:28], empty) == ("error: the file is not audio", "error: the file is empty")
    assert whisper.note == "skipped files that are not recordings: notes.txt, cover.jpg"


def test_a_prediction_may_have_several_files(whisper):
    def predict(*files):
        with zipfile.ZipFile(content := io.BytesIO(), "w") as archive:
            for number, file in enumerate(files):
                archive.writestr(f"{number}.wav", file)
        chosen, calls = Options({"response_format": "vtt"}), Calls()
        call = calls.open(0, partial(_predict_in_steps, whisper.child.model(), chosen), {}, content.getvalue())
        while call.ending is None:
            calls.advance([call])
        return call.ending

    outputs = json.loads(bytes(predict(SHORT, spoken((3, 1))).json))["outputs"]
    assert [(one["text"][:6], one["text"].split()[-1]) for one in outputs] == [("WEBVTT", "w2"), ("WEBVTT", "w3")]
    assert predict(SHORT, spoken((0, 1))).note.startswith("no speech was found")
    assert predict(SHORT, b"junk").failure.message.startswith("row 1: the file is not audio")


def test_a_task_serves_requests_and_can_be_cancelled_within_a_row(whisper, engine, tmp_path):
    pauses, engine.turns = itertools.count(), threading.Semaphore(0)
    tasks = Tasks(lambda: next(pauses) == 3, TimeSlicer(), lambda work: work())
    path = str(write(tmp_path, {"talk": LONG}) / "talk")
    with pytest.raises(Cancelled):
        tasks.run(whisper.child.model(), Run(path, "image", 0, 1, f"{path}.out", rules_of(whisper.signature)))
    engine.turns.release(9)
    assert whisper.call(TRANSCRIPTIONS, spoken((8, 1))) == {"text": "w8"}
    assert engine.windows == [1, 8]
