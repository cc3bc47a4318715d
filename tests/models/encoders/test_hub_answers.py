"""Question answering beside the pipeline of transformers 4, since current releases have none."""

# ruff: noqa: F811
from __future__ import annotations

import json
import os
import subprocess
import sys
from pathlib import Path

import pandas as pd
import pytest
import torch
import transformers
from huggingface_hub import snapshot_download

import idunno
from idunno.plugins.runtimes.encoder.settings import ANSWERS
from tests.models.conftest import CLOSE, furthest
from tests.models.reader import shell
from tests.support.python_models import serve  # noqa: F401

RELEASE = "4.57.6"
DISTILBERT, ROBERTA = "distilbert/distilbert-base-cased-distilled-squad", "deepset/tinyroberta-squad2"
PIPELINE = """
import json, sys, transformers
folder, rows, searches = json.load(sys.stdin)
pipeline = transformers.pipeline("question-answering", folder)
print(json.dumps([[pipeline(**row, **search) for row in rows] for search in searches]))
"""
FILLER = [f"In {1700 + n} the river rose 🌊, and Mühlhausen built its wall number {n}. " for n in range(42)]
FACT = "The lighthouse was designed by Zoë Þórsdóttir-Nguyễn. "
ROWS = [
    {"question": question, "context": context}
    for question, context in [
        ("Where does Anna live?", "Anna lives in Paris. She loves PARIS, and paris loves her."),
        ("Who won the cup?", "  The ferry\tleft at 7:45,\r\nalthough  it rained. "),
        ("Wo wohnt Jürgen?", "👩‍👩‍👧 Ju\u0308rgen wohnt in Köln-Mülheim, nicht in İstanbul."),
        ("李明住在哪里?", "李明住在北京。Никто не знал почему."),
        ("What is it?", "x"),
        ("What is the code?", "After [SEP] or </s>, the code is 0042."),
        ("Who built walls? " * 25, "".join(FILLER[:18])),
        *(("Who designed the lighthouse?", "".join([*FILLER[:at], FACT, *FILLER[at:]])) for at in (15, 42)),
    ]
]
SEARCHES = [{}, {"handle_impossible_answer": True, "doc_stride": 7, "max_answer_len": 3, "align_to_words": False}]


@pytest.fixture(scope="module")
def pipeline():
    packages = Path(sys.prefix, f"transformers-{RELEASE}")
    if not packages.exists():
        pins = [f"transformers=={RELEASE}", "huggingface_hub<1", "tokenizers<0.23"]
        subprocess.run([sys.executable, "-m", "pip", "install", "--no-deps", "--target", packages, *pins], check=True)

    def answers(folder, searches):
        given, env = (
            json.dumps([str(folder), ROWS, searches]),
            os.environ | {"PYTHONPATH": str(packages), "USE_TF": "0"},
        )
        return json.loads(subprocess.check_output([sys.executable, "-c", PIPELINE], input=given, env=env, text=True))

    return answers


def hub(name) -> Path:
    return Path(snapshot_download(name, allow_patterns=["*.json", "*.txt", "model.safetensors"]))


def difference(found, wanted) -> float:
    assert [row | {"score": 0} for row in found] == [row | {"score": 0} for row in wanted]
    return furthest(*([row["score"] for row in rows] for rows in (found, wanted)))


@pytest.mark.parametrize("name", [DISTILBERT, ROBERTA])
def test_a_model_of_the_hub(serve, pipeline, compared, name):
    model = serve(hub(name))
    for search, wanted in zip(SEARCHES, pipeline(hub(name), SEARCHES), strict=True):
        compared(name, ANSWERS, f"transformers {RELEASE}", difference(model(ROWS, params=search), wanted))


def test_bert_from_weights_from_an_export_and_from_an_onnx_file(serve, pipeline, tmp_path):
    torch.manual_seed(0)
    sizes = {"hidden_size": 24, "num_hidden_layers": 2, "num_attention_heads": 3, "intermediate_size": 40}
    config = transformers.BertConfig(initializer_range=0.5, attn_implementation="eager", **sizes)
    model = transformers.BertForQuestionAnswering(config).eval()
    model.save_pretrained(folder := tmp_path / "given")
    (folder / "vocab.txt").write_bytes((hub(DISTILBERT) / "vocab.txt").read_bytes())
    wanted, wider = pipeline(folder, [{}, {"max_seq_len": 512}])
    assert difference(serve(folder)(ROWS), wanted) < CLOSE
    assert difference(serve(folder, options={"export": "true", "max_length": "512"})(ROWS), wider) < CLOSE
    (folder / "model.safetensors").unlink()
    axes = {name: {0: "batch", 1: "tokens"} for name in ("input_ids", "attention_mask", "token_type_ids")}
    example = tuple(torch.tensor([[1, 1, 0]]) for _ in axes)
    torch.onnx.export(model, example, folder / "model.onnx", input_names=list(axes), dynamic_axes=axes, dynamo=False)
    assert difference(serve(folder, task=ANSWERS)(ROWS), wanted) < CLOSE


@pytest.mark.usefixtures("folder")
def test_requests_and_table_jobs(pipeline):
    (wanted,) = pipeline(hub(DISTILBERT), [{}])
    with idunno.connect() as client:
        client.deploy("reader", f"hf:{DISTILBERT}", workers=1)
        assert difference(client.predict("reader", ROWS).outputs, wanted) < CLOSE
    pd.DataFrame(ROWS)[["context", "question"]].to_csv("questions.csv", index_label="id")
    shell("idunno infer reader questions.csv --keep id --output answers.parquet")
    assert difference(pd.read_parquet("answers.parquet")[list(wanted[0])].to_dict("records"), wanted) < CLOSE
