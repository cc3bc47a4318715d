"""llama-server and Ollama in containers, called with OpenAI's client."""

import sys
from concurrent.futures import ThreadPoolExecutor

import pandas as pd
import pytest
import requests

from tests.cluster.harness import until
from tests.containers.engines.images import FOLDER, llama_server_image, ollama_image

QUESTION = "What is the capital of France?"
ASKED = {"messages": [{"role": "user", "content": QUESTION}], "temperature": 0}
DEPLOY_S = 600


@pytest.fixture(scope="module")
def openai(engine, gateway):
    """The client is no dependency of the other tests."""
    folder = FOLDER / "openai"
    if not folder.exists():
        engine.run(sys.executable, "-m", "pip", "install", "--quiet", "--target", folder, "openai>=3")
    sys.path.append(str(folder))
    from openai import OpenAI

    with OpenAI(base_url=f"{gateway}/v1", api_key="none", max_retries=0) as client:
        yield client
    sys.path.remove(str(folder))


@pytest.fixture(scope="module", params=["llama-server", "ollama"])
def name(request, engine, cluster):
    if request.param == "ollama":
        words = [f"image:{ollama_image(engine)}"]
    else:
        words = [f"image:{llama_server_image(engine)}", "--", "--parallel", "4", "--threads", "1"]
    cluster.command("deploy", request.param, "--task", "chat", *words, timeout_s=DEPLOY_S)
    yield request.param
    cluster.command("undeploy", request.param, "--yes")


def test_it_answers_in_each_api(cluster, gateway, openai, name):
    assert name in [one.id for one in openai.models.list()]
    whole = openai.chat.completions.create(model=name, **ASKED, max_tokens=12)
    assert (whole.model, "Paris" in whole.choices[0].message.content) == (name, True)
    chunks = openai.chat.completions.create(model=name, **ASKED, max_tokens=12, stream=True)
    assert "Paris" in "".join(one.choices[0].delta.content or "" for one in chunks)
    assert (
        "Paris" in openai.responses.create(model=name, input=QUESTION, temperature=0, max_output_tokens=16).output_text
    )
    message = requests.post(f"{gateway}/v1/messages", json={"model": name, **ASKED, "max_tokens": 12}, timeout=120)
    assert "Paris" in message.json()["content"][0]["text"]
    assert "Paris" in cluster.command("chat", name, QUESTION, "--param", "temperature=0", "--param", "max_tokens=12")
    assert requests.get(f"{gateway}/web/{name}/v1/models", timeout=60).json()["data"]
    metrics = requests.get(f"{gateway}/metrics", timeout=60).text.splitlines()
    assert [line for line in metrics if "tokens" in line and f'"{name}"' in line and float(line.split()[-1]) > 0]


@pytest.mark.parametrize("limit", ["max_tokens", "max_completion_tokens"])
def test_it_obeys_a_limit_of_tokens(openai, name, limit):
    answer = openai.chat.completions.create(model=name, **ASKED, **{limit: 3})
    assert (answer.usage.completion_tokens, answer.choices[0].finish_reason) == (3, "length")


@pytest.mark.filterwarnings("ignore::DeprecationWarning")
def test_a_client_that_leaves_frees_the_engine(gateway, openai, name):
    """Ollama generates one answer at a time, and llama-server shows its slots."""
    endless = {"prompt": "1, 2, 3, 4, 5, 6, 7,", "temperature": 0, "max_tokens": 4000}
    with openai.completions.create(model=name, **endless, stream=True) as stream:
        next(stream)
    assert openai.with_options(timeout=20).completions.create(model=name, **endless | {"max_tokens": 1}).choices
    if name == "llama-server":
        slots = f"{gateway}/web/{name}/slots"
        until(lambda: not any(one["is_processing"] for one in requests.get(slots, timeout=60).json()), "idle slots")


def test_a_job_answers_each_prompt_beside_chats(cluster, openai, name, tmp_path):
    capitals = {"France": "Paris", "Italy": "Rome", "Japan": "Tokyo"}
    table, answers = tmp_path / "prompts.parquet", tmp_path / "answers.parquet"
    pd.DataFrame({"prompt": [f"What is the capital of {one}?" for one in capitals] * 4}).to_parquet(table)
    words = (
        "infer",
        name,
        str(table),
        "--output",
        str(answers),
        "--param",
        "max_tokens=10",
        "--param",
        "temperature=0",
    )
    with ThreadPoolExecutor() as threads:
        job = threads.submit(cluster.command, *words, timeout_s=DEPLOY_S)
        assert "Paris" in openai.chat.completions.create(model=name, **ASKED, max_tokens=12).choices[0].message.content
        job.result()
    texts = pd.read_parquet(answers)["text"]
    assert all(city in text for city, text in zip([*capitals.values()] * 4, texts, strict=True)), texts
