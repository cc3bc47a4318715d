# Embedding models, beside a BERT written in numpy.
# ruff: noqa: F811
from __future__ import annotations

import base64
import math
import os

import numpy as np
import pytest
from onnx import TensorProto, helper, numpy_helper

from idunno.base.errors import DeadlineExceeded
from idunno.inputs.tensors.feeds import Group
from idunno.models.openai import ApiError, Call
from idunno.plugins.runtimes.encoder.engine import RUN_TOKENS, runs
from idunno.runner.interface.model import Expired
from idunno.runner.jobs import planning
from tests.support import encoders
from tests.support.encoders import TOKENS_MAX, VOCABULARY, WIDTH
from tests.support.python_models import Process, serve  # noqa: F401

LONG = "the cat " * 50
TEXTS = ["The cat sleeps on the sofa", "", LONG, "dog"]


def hidden(text, weights=None):
    """For a text of whole words."""
    weights = weights or encoders.bert_weights()
    ids = [VOCABULARY.index(word) for word in ["[CLS]", *text.lower().split()[: TOKENS_MAX - 2], "[SEP]"]]

    def linear(x, name):
        return x @ weights[f"{name}.weight"].T + weights[f"{name}.bias"]

    def norm(x, name):
        x = (x - x.mean(1, keepdims=True)) / x.std(1, keepdims=True)
        return x * weights[f"{name}.LayerNorm.weight"] + weights[f"{name}.LayerNorm.bias"]

    words, places, types = (
        weights[f"embeddings.{one}_embeddings.weight"] for one in ("word", "position", "token_type")
    )
    x = norm(words[ids] + places[: len(ids)] + types[0], "embeddings")
    for at in ("encoder.layer.0", "encoder.layer.1"):
        parts = [linear(x, f"{at}.attention.self.{one}") for one in ("query", "key", "value")]
        q, k, v = (np.stack(np.split(one, 2, axis=1)) for one in parts)
        powers = np.exp(q @ k.transpose(0, 2, 1) / math.sqrt(WIDTH / 2))
        heads = np.concatenate(powers / powers.sum(2, keepdims=True) @ v, axis=1)
        x = norm(x + linear(heads, f"{at}.attention.output.dense"), f"{at}.attention.output")
        inner = linear(x, f"{at}.intermediate.dense")
        inner *= (1 + np.vectorize(math.erf)(inner / math.sqrt(2))) / 2
        x = norm(x + linear(inner, f"{at}.output.dense"), f"{at}.output")
    return x


def unit(vector):
    return vector / np.linalg.norm(vector)


def close(found, wanted, by=1e-5):
    np.testing.assert_allclose(found, wanted, atol=by)


def vectors(model, **body):
    return [one["embedding"] for one in model.call("embeddings", **body)["data"]]


@pytest.fixture
def folder(tmp_path):
    return encoders.embedding_model(tmp_path / "given")


def test_jobs_requests_and_the_openai_api_give_the_models_vectors(serve, folder):
    model, wanted = serve(folder), [unit(hidden(text).mean(0)) for text in TEXTS]
    close(model(TEXTS), wanted)
    assert model.note == "1 of 4 inputs was truncated to the limit of 32 tokens"
    alone, both = Process(model.child.model()).outputs(TEXTS[0], [LONG, LONG])
    assert (alone.note, both.note) == ("", "2 of 2 inputs were truncated to the limit of 32 tokens")
    body = model.call("embeddings", input=TEXTS, user="ignored")
    close([one["embedding"] for one in body["data"]], wanted)
    assert [one["index"] for one in body["data"]] == [0, 1, 2, 3]
    assert (body["usage"], body["truncated"]) == ({"prompt_tokens": 45, "total_tokens": 45}, [2])
    assert "1 of 4 inputs" in model.note
    assert (str(model.signature.outputs[0]), model.signature.merged) == ("embedding float32[N, 16]", True)


@pytest.mark.slow
def test_a_job_counts_all_its_truncated_rows_if_there_is_time(serve, folder, monkeypatch):
    model, texts = serve(folder), [LONG, *["a"] * 1_100, "é " * 31]
    model(texts)
    assert model.note.startswith("2 of 1,102 inputs were")
    monkeypatch.setattr(planning, "COUNT_S", 0)
    model(texts)
    assert model.note.startswith("1 of the first 128 inputs was")


@pytest.mark.parametrize(
    ("config", "pool"),
    [
        ({"pooling_mode_cls_token": True, "pooling_mode_mean_tokens": False}, lambda x: x[0]),
        ({"pooling_mode_mean_tokens": True, "pooling_mode_max_tokens": True}, lambda x: [*x.max(0), *x.mean(0)]),
        ({"pooling_mode": "lasttoken", "pooling_mode_mean_tokens": True}, lambda x: x[-1]),
    ],
)
def test_pooling(serve, tmp_path, config, pool):
    model = serve(encoders.embedding_model(tmp_path / "given", pooling=config, layers=()))
    close(model(TEXTS), [pool(hidden(text)) for text in TEXTS])


def test_a_dense_module(serve, tmp_path):
    weight = np.random.default_rng(0).normal(size=(5, WIDTH))
    dense = {"2_Dense/model.safetensors": encoders.safetensors({"linear.weight": weight, "linear.bias": np.ones(5)})}
    folder = encoders.embedding_model(tmp_path / "given", layers=("Dense", "Normalize"))
    close(serve(encoders.write_json(folder, dense))(["a cat"]), [unit(np.tanh(weight @ hidden("a cat").mean(0) + 1))])


def test_fields_that_change_nothing_are_accepted(serve, tmp_path):
    model = serve(encoders.embedding_model(tmp_path / "given"))
    neutral = {"task": "", "prompt_name": "", "truncate": "END", "truncation": True, "normalized": True, "user": "x"}
    close(vectors(model, input=LONG, truncate_prompt_tokens=-1, **neutral), vectors(model, input=LONG))
    close(vectors(model, input="cat", truncate=False), vectors(model, input="cat", input_type="query"))
    assert model.note.startswith("input_type has no effect")


def test_prompts(serve, tmp_path):
    prompts = {"prompts": {"query": "a query ", "passage": "passage "}, "default_prompt_name": "passage"}
    pooling = {"pooling_mode": "mean", "include_prompt": False}
    model = serve(encoders.embedding_model(tmp_path / "given", pooling=pooling, layers=(), **prompts))
    query, passage = [hidden("a query cat")[3:].mean(0)], [hidden("passage cat")[2:].mean(0)]
    close(model(["cat"]), passage)
    close(model(["cat"], params={"prompt_name": "query"}), query)
    close(model(["cat"], params={"prompt": ""}), [hidden("cat").mean(0)])
    close(vectors(model, input="cat", prompt_name="query"), query)
    close(vectors(model, input="cat", input_type="search_query"), query)
    close(vectors(model, input="cat", input_type="document"), passage)
    assert not model.note
    close(vectors(model, input="cat", prompt="a query ", input_type="document"), query)
    assert "input_type" in model.note
    model(["cat " * 29], params={"prompt_name": "query"})
    assert model.note.startswith("the input was truncated")
    with pytest.raises(ValueError, match="no prompt 'other'"):
        model(["cat"], params={"prompt_name": "other"})


def test_base64_and_dimensions(serve, folder):
    (text,) = vectors(serve(folder), input="a cat", encoding_format="base64", dimensions=6)
    close(np.frombuffer(base64.b64decode(text), "<f4"), unit(hidden("a cat").mean(0)[:6]))


def test_bad_requests_are_refused(serve, folder):
    model = serve(folder)
    for body, message in [
        ({"input": [[1, 2]]}, "check_embedding_ctx_length=False"),
        ({"input": [1, 2]}, "token ids"),
        ({"input": []}, "1 to 2,048 texts"),
        ({"input": ["a"] * 2_049}, "not 2,049"),
        ({"input": ["a", None]}, "a list of strings"),
        ({}, "input"),
        ({"input": "a", "dimensions": 17}, "at most 16"),
        ({"input": "a", "dimensions": 0}, "dimensions"),
        ({"input": "a", "encoding_format": "int8"}, "encoding_format"),
        ({"input": "a", "prompt_name": "query"}, "it has none"),
        *(({"input": "a", name: "query: "}, name) for name in ("instruction", "prefix", "task", "output_dtype")),
        *(({"input": LONG, "truncate": value}, "truncate does not allow") for value in (False, "NONE", "START")),
        ({"input": "a", "truncate_prompt_tokens": 5}, "at least the model's limit"),
        ({"input": "a", "normalize": False}, "normalize"),
        ({"input": "a", "input_type": "image"}, "input_type is one of"),
    ]:
        with pytest.raises(ApiError, match=message) as refused:
            model.call("embeddings", **body)
        assert refused.value.http_status == 400


def test_a_huge_text_is_read_only_as_far_as_needed(serve, folder):
    model = serve(folder)
    body = model.call("embeddings", input=["the cat " * 1_000_000, " " * 5_000 + "cat", "cat \ud83d"])
    close([one["embedding"] for one in body["data"]], [unit(hidden(text).mean(0)) for text in (LONG, "", "cat")])
    assert body["truncated"] == [0, 1]


def test_a_large_request_takes_many_short_steps(serve, folder):
    handler = serve(folder).handler("embeddings")
    assert len(list(handler(Call({"input": [LONG] * 80})))) >= 80 * TOKENS_MAX // RUN_TOKENS - 1


def test_a_request_that_has_expired_ends_after_the_current_run(serve, folder):
    model, calls = serve(folder).child.model(), []

    def heartbeat(now_s):
        calls.append(None)
        if len(calls) == 3:
            raise Expired(model.policy)

    with pytest.raises(DeadlineExceeded):
        model.run(Group(range(80), {"text": np.array([LONG] * 80, object)}, {}), model.context(heartbeat=heartbeat))


def test_runs_have_texts_of_similar_length_within_the_budget():
    assert list(runs([90, 2, 300, 3, 95, 2, 20, 95], 256)) == [[1, 5, 3], [6], [0, 4], [7], [2]]
    assert list(runs([2, 2], 0)) == [[0], [1]]


def test_int8_is_close_and_independent_of_neighbours(serve, folder):
    model = serve(folder, quantize="int8")
    found, wanted = model(TEXTS), serve(folder)(TEXTS)
    assert found == [model([text])[0] for text in TEXTS] != wanted
    close(found, wanted, by=0.03)


@pytest.mark.parametrize(("type_", "by"), [("F32", 1e-5), ("F16", 3e-3), ("BF16", 3e-2)])
def test_shards_old_names_and_other_floats(serve, folder, type_, by):
    weights = {
        "bert." + name.replace("Norm.weight", "Norm.gamma").replace("Norm.bias", "Norm.beta"): one
        for name, one in encoders.bert_weights().items()
    }
    places = {name: f"part-{at % 2}.safetensors" for at, name in enumerate(weights)}
    shards = {file: {name: weights[name] for name in weights if places[name] == file} for file in places.values()}
    files = {file: encoders.safetensors(some, type_) for file, some in shards.items()}
    (folder / "model.safetensors").unlink()
    encoders.write_json(folder, files | {"model.safetensors.index.json": {"weight_map": places}})
    close(serve(folder)(TEXTS), [unit(hidden(text).mean(0)) for text in TEXTS], by)


def test_broken_weights_fail_the_deploy(serve, folder):
    os.truncate(folder / "model.safetensors", 9_000)
    with pytest.raises(ValueError, match="not a complete safetensors file"):
        serve(folder)
    some = {name: one for name, one in encoders.bert_weights().items() if "layer.1" not in name}
    with pytest.raises(ValueError, match=r"the weights lack encoder\.layer\.1"):
        serve(encoders.write_json(folder, {"model.safetensors": encoders.safetensors(some)}))


def test_an_onnx_file_that_returns_no_hidden_state_is_refused(serve, tmp_path):
    folder = encoders.embedding_model(tmp_path / "given")
    (folder / "model.safetensors").unlink()
    logits = numpy_helper.from_array(np.eye(len(VOCABULARY), WIDTH + 1, dtype="float32"), "words")
    graph = helper.make_graph(
        [helper.make_node("Gather", ["words", "input_ids"], ["logits"])],
        "words",
        [helper.make_tensor_value_info("input_ids", TensorProto.INT64, ["batch", "tokens"])],
        [helper.make_tensor_value_info("logits", TensorProto.FLOAT, None)],
        [logits],
    )
    model = helper.make_model(graph, opset_imports=[helper.make_opsetid("", 17)], ir_version=8)
    encoders.write_json(folder, {"onnx/model.onnx": model.SerializeToString()})
    with pytest.raises(ValueError, match="export=true"):
        serve(folder, task="embeddings")
