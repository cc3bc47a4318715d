# OpenAI's clients for Python and JavaScript, and LangChain, against tiny models on a real cluster.
#
# `scripts/test --clients` makes their environment and runs this.
from __future__ import annotations

import json
import os
from pathlib import Path
from typing import Literal

import pytest

from tests.clients.nodes import javascript, python, running

os.environ |= {"LANGSMITH_TRACING": "false", "LANGCHAIN_TRACING_V2": "false"}
openai = pytest.importorskip("openai")
langchain = pytest.importorskip("langchain_openai")
pydantic = pytest.importorskip("pydantic")

TEXTS = ["a cat", "the river"]
CHAT = {"model": "writer", "messages": [{"role": "user", "content": "hello"}], "max_tokens": 8, "temperature": 0}
MAKE = """
import pathlib, sys
from tests.support import encoders, gguf
top = pathlib.Path(sys.argv[1])
encoders.embedding_model(top / "vectors")
encoders.reranker(top / "ranker")
gguf.write_gguf(top / "writer/tiny.gguf")
gguf.write_gguf(top / "caller/tiny.gguf", template=gguf.TOOL_TEMPLATE, context=4096)
for folder in top.iterdir():
    (folder / "requirements.txt").touch()
print(gguf.END, gguf.CALL)
"""


class Verdict(pydantic.BaseModel):
    answer: Literal["yes", "no"]


@pytest.fixture(scope="module")
def tokens(tmp_path_factory):
    """The folder of the models, and the ids of two tokens."""
    folder = tmp_path_factory.mktemp("models")
    return folder, *python(MAKE, str(folder)).split()


@pytest.fixture(scope="module")
def nodes(tokens):
    with running(2) as nodes:
        for model in tokens[0].iterdir():
            nodes.command("deploy", model.name, str(model))
        yield nodes


@pytest.fixture(scope="module")
def node(nodes):
    return {"base_url": f"http://{nodes.command('members')[-1]['http']}/v1", "api_key": "unused"}


@pytest.fixture(scope="module")
def client(node):
    with openai.OpenAI(**node) as client:
        yield client


@pytest.fixture(scope="module")
def vectors(nodes):
    return [pytest.approx(one, abs=1e-5) for one in nodes.command("predict", "vectors", *TEXTS)["outputs"]]


@pytest.fixture(scope="module")
def answer(client):
    return client.chat.completions.create(**CHAT).choices[0].message.content


def test_models_and_errors(client):
    assert [one.id for one in client.models.list()] == ["caller", "ranker", "vectors", "writer"]
    assert client.models.retrieve("vectors").created > 0
    with pytest.raises(openai.NotFoundError) as error:
        client.embeddings.create(model="org/absent", input="a")
    assert error.value.code == "model_not_found"
    with pytest.raises(openai.BadRequestError):
        client.chat.completions.create(**CHAT | {"model": "vectors"})


@pytest.mark.parametrize("encoding", [{}, {"encoding_format": "float"}])
def test_embeddings_are_those_of_predict(client, vectors, encoding):
    found = client.embeddings.create(model="vectors", input=TEXTS, **encoding)
    assert [one.embedding for one in found.data] == vectors
    assert found.usage.prompt_tokens >= 2 * len(TEXTS)


def test_rerank(client):
    body = {"model": "ranker", "query": "a cat", "documents": [*TEXTS, "a"], "top_n": 2}
    first, second = client.post("/rerank", body=body, cast_to=object)["results"]
    assert 1 >= first["relevance_score"] >= second["relevance_score"] >= 0


def test_a_stream_adds_up_to_the_whole_answer(client, answer):
    chunks = list(client.chat.completions.create(**CHAT, stream=True, stream_options={"include_usage": True}))
    assert "".join(one.choices[0].delta.content or "" for one in chunks[:-1]) == answer
    assert (chunks[-2].choices[0].finish_reason, chunks[-1].usage.completion_tokens) == ("length", 8)
    assert client.completions.create(model="writer", prompt="a").usage.completion_tokens == 16


@pytest.mark.parametrize("stream", [False, True])
def test_a_prompt_that_is_too_long_is_refused(client, stream):
    with pytest.raises(openai.BadRequestError) as error:
        client.chat.completions.create(**CHAT | {"messages": [{"role": "user", "content": "a" * 600}]}, stream=stream)
    assert error.value.code == "context_length_exceeded"


def test_a_schema_is_followed(client, tokens):
    ending = {tokens[1]: 100}
    found = client.chat.completions.parse(**CHAT | {"max_tokens": 200}, response_format=Verdict, logit_bias=ending)
    assert isinstance(found.choices[0].message.parsed, Verdict)


def test_tools_are_called_or_refused(client, tokens):
    schema = {"type": "object", "properties": {"city": {"type": "string"}}, "required": ["city"]}
    tools = [{"type": "function", "function": {"name": "weather", "parameters": schema}}]
    with pytest.raises(openai.BadRequestError):
        client.chat.completions.create(**CHAT, tools=tools)
    asked = {"model": "caller", "tool_choice": "required", "logit_bias": {tokens[1]: 100, tokens[2]: 80}}
    found = client.chat.completions.create(**CHAT | asked, tools=tools).choices[0]
    (call,) = found.message.tool_calls
    assert (found.finish_reason, json.loads(call.function.arguments)) == ("tool_calls", {"city": "Oslo"})


def test_langchain(node, vectors, answer):
    embeddings = langchain.OpenAIEmbeddings(model="vectors", check_embedding_ctx_length=False, **node)
    assert embeddings.embed_documents(TEXTS * 600)[-2:] == vectors
    chat = langchain.ChatOpenAI(model="writer", temperature=0, max_tokens=8, **node)
    assert chat.invoke("hello").content == "".join(one.content for one in chat.stream("hello")) == answer


def test_langchains_token_ids_are_refused_with_the_setting_to_change(node, monkeypatch):
    import tiktoken

    # LangChain would download OpenAI's vocabulary.
    ranks = {bytes([byte]): byte for byte in range(256)}
    encoding = tiktoken.Encoding("bytes", pat_str=r"\S+|\s+", mergeable_ranks=ranks, special_tokens={})
    monkeypatch.setattr(tiktoken, "get_encoding", lambda name: encoding)
    with pytest.raises(openai.BadRequestError, match="check_embedding_ctx_length=False"):
        langchain.OpenAIEmbeddings(model="vectors", **node).embed_documents(TEXTS)


def test_javascript(nodes, node, vectors, answer):
    script = Path(__file__).with_name("openai_client.mjs").read_text()
    key = nodes.command("token", "new", "--http", "javascript")["token"]
    found = json.loads(javascript(script, OPENAI_BASE_URL=node["base_url"], OPENAI_API_KEY=key))
    assert found["models"] == ["caller", "ranker", "vectors", "writer"]
    assert found["vectors"] == vectors
    for one in (found["whole"], found["streamed"]):
        assert (one["choices"][0]["message"]["content"], one["usage"]["completion_tokens"]) == (answer, 8)
    assert found["error"] == [404, "model_not_found"]
    assert found["batch"]["response"]["body"]["data"][0]["embedding"] == vectors[0]
