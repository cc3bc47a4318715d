# Whisper against transformers and CTranslate2's converter, on speech from espeak-ng.
from __future__ import annotations

import io
import json
import shutil
import subprocess
from pathlib import Path

import numpy as np
import openai
import pytest
import torch
import transformers
from ctranslate2.converters import TransformersConverter
from faster_whisper import decode_audio
from huggingface_hub import snapshot_download
from tokenizers import Tokenizer

import idunno
from idunno.models.openai import TRANSCRIPTIONS
from idunno.models.signature import SPEECH
from idunno.plugins.runtimes.whisper.convert import convert
from tests.support.python_models import serve, write  # noqa: F401
from tests.support.samples.recordings import CODECS, RATE, recording, silence, tone

TINY = "openai/whisper-tiny"
SENTENCES = (
    "We went to the market and bought some apples.",
    "The weather was cold and the wind was strong.",
    "My brother works in a hospital in the city.",
    "Tomorrow we will travel to the mountains by train.",
    "The children are playing in the garden.",
    "I would like a cup of coffee with milk.",
    "The meeting starts at nine in the morning.",
    "He forgot his keys on the kitchen table.",
    "They built a small house near the river.",
    "Our team won the game last night.",
    "Please open the window and close the door.",
    "Thank you very much for listening.",
)


def say(text, voice="en-us"):
    if shutil.which("espeak-ng") is None:
        pytest.skip("espeak-ng, which synthesises the speech, is not installed")
    done = subprocess.run(["espeak-ng", "-v", voice, "-s", "140", "--stdout", text], capture_output=True, check=True)
    return decode_audio(io.BytesIO(done.stdout))


@pytest.fixture(scope="module")
def tiny():
    return Path(snapshot_download(TINY, allow_patterns=["*.json", "merges.txt", "model.safetensors"]))


@pytest.fixture(scope="module")
def client(cluster, tiny):
    cluster.command("deploy", "whisper", str(tiny), timeout_s=600)
    with openai.OpenAI(base_url=f"http://{cluster.up()['members'][0]['http']}/v1", api_key="unused") as client:
        yield client
    cluster.command("undeploy", "whisper", "--yes")


def transcribe(client, file, **fields):
    return client.audio.transcriptions.create(model="whisper", file=("file", file), **fields)


@pytest.mark.parametrize("quantize", ["float32", "int8"])
def test_the_conversion_equals_that_of_ctranslate2(tiny, tmp_path, quantize, serve):  # noqa: F811
    theirs, ours = tmp_path / "theirs", tmp_path / "ours"
    TransformersConverter(str(tiny), copy_files=["tokenizer.json"]).convert(str(theirs), quantization=quantize)
    ours.mkdir()
    convert(tiny, ours, {"compute_type": quantize})
    assert (ours / "model.bin").read_bytes() == (theirs / "model.bin").read_bytes()
    assert (ours / "vocabulary.json").read_bytes() == (theirs / "vocabulary.json").read_bytes()
    config, expected = (json.loads((one / "config.json").read_text()) for one in (ours, theirs))
    assert config | {"loader": "WhisperLoader"} == expected | {"loader": "WhisperLoader"}
    served = serve(theirs, quantize=quantize.removeprefix("float32"))
    assert "market" in served.call(TRANSCRIPTIONS, recording(say(SENTENCES[0])))["text"]


@pytest.mark.parametrize("dtype", ["bfloat16", "float16"])
def test_a_fine_tuned_model_in_shards_without_tokenizer_json(tiny, tmp_path, dtype, serve):  # noqa: F811
    model = transformers.WhisperForConditionalGeneration.from_pretrained(tiny, dtype=dtype)
    model.save_pretrained(folder := tmp_path / "tuned", max_shard_size="45MB")
    write(folder, {name: (tiny / name).read_bytes() for name in ("vocab.json", "merges.txt", "added_tokens.json")})
    served = serve(folder, options={"language": "en"})
    assert "market" in served.call(TRANSCRIPTIONS, recording(say(SENTENCES[0])))["text"]
    ours, theirs = (Tokenizer.from_file(str(one / "tokenizer.json")) for one in (served.work / "model", tiny))
    text = " Grüße, 世界! It's <|de|>"
    assert ours.encode(text, add_special_tokens=False).ids == theirs.encode(text, add_special_tokens=False).ids


def test_the_text_equals_that_of_transformers(client, tiny, compared):
    torch.set_num_threads(1)  # its threads spin, and the cluster shares the cores
    model = transformers.WhisperForConditionalGeneration.from_pretrained(tiny).eval()
    processor = transformers.WhisperProcessor.from_pretrained(tiny)

    def reference(file, **options):
        samples = decode_audio(io.BytesIO(file))
        whole = {"truncation": False, "padding": "longest"} if len(samples) > 30 * RATE else {}
        given = processor(samples, sampling_rate=RATE, return_tensors="pt", return_attention_mask=True, **whole)
        tokens = model.generate(**given, task="transcribe", **options)
        return processor.batch_decode(tokens, skip_special_tokens=True)[0].strip()

    english = recording(say(" ".join(SENTENCES[:3])), "mp3", 44_100, "stereo")
    for file in (
        english,
        recording(say("Guten Morgen, wir gehen in den Garten.", "de")),
        recording(say("Привет, как дела?", "ru")),
    ):
        text = transcribe(client, file).text
        assert text == transcribe(client, file, response_format="verbose_json").text
        assert text in (reference(file), reference(file, return_timestamps=True))
    prompt = processor.get_prompt_ids("Hello, I am Anna.", return_tensors="pt")
    assert transcribe(client, english, prompt="Hello, I am Anna.").text == reference(english, prompt_ids=prompt)
    long = recording(say(" ".join(SENTENCES)))
    found = transcribe(client, long, language="en", response_format="verbose_json")
    assert found.duration > 35
    assert found.text == reference(long, language="en", return_timestamps=True)
    compared(TINY, SPEECH, "transformers", None)


def test_the_openai_client_reads_each_response(client):
    file = recording(np.concatenate([silence(40), say(SENTENCES[0])]), "webm", 48_000)
    found = transcribe(client, file, response_format="verbose_json", timestamp_granularities=["word", "segment"])
    assert [word.word for word in found.words] == found.text.split()
    assert (found.language, found.words[0].start) == ("en", pytest.approx(40, abs=0.5))
    assert "-->" in transcribe(client, file, response_format="srt")
    *deltas, done = transcribe(client, file, stream=True)
    assert "".join(one.delta for one in deltas) == done.text == transcribe(client, file).text
    for samples in (silence(5), tone(5), np.random.default_rng(0).normal(0, 0.05, 5 * RATE)):
        assert transcribe(client, recording(samples)).text == ""
    with pytest.raises(openai.BadRequestError, match="not audio"):
        transcribe(client, b"no audio")


@pytest.mark.parametrize("pause_s", [1, 3, 8, 15, 26, 35])
def test_a_short_last_word_is_kept_and_no_segment_lasts_through_a_silence(client, pause_s):
    sentence, word = say(SENTENCES[0]), say("Stop.")
    file = recording(np.concatenate([silence(4), sentence, silence(pause_s), word, silence(3)]))
    found = transcribe(client, file, language="en", response_format="verbose_json")
    assert found.text == transcribe(client, file, language="en").text
    assert "stop" in found.text.lower()
    ends_s = 4 + len(sentence) / RATE
    spoken = [(4, ends_s), (ends_s + pause_s, ends_s + pause_s + len(word) / RATE)]
    for one in found.segments if pause_s > 2 else ():
        assert any(start - 1 < one.start < one.end < end + 1 for start, end in spoken)


def test_a_folder_of_recordings_is_a_job(client, cluster, tmp_path):
    files = {f"a.{suffix}": recording(say(SENTENCES[0]), suffix, 48_000, "stereo") for suffix in CODECS}
    folder = write(tmp_path / "recordings", files | {"bad.mp3": b"junk", "notes.txt": "", ".DS_Store": ""})
    with idunno.connect(cluster.environment()["IDUNNO_CLUSTER"]) as connection:
        rows = (
            connection.infer("whisper", folder, params={"language": "en"}, max_errors=1).to_pandas().set_index("query")
        )
        (alone,) = connection.predict("whisper", folder / "a.mp3", params={"language": "en"}).outputs
    assert sorted(rows.index) == sorted([*files, "bad.mp3"])
    assert all("market" in rows.text[name] for name in files)
    assert "not audio" in rows.error["bad.mp3"]
    assert alone["text"] == rows.text["a.mp3"] == transcribe(client, files["a.mp3"], language="en").text
