# A GGUF model in the sandbox of real nodes.
from __future__ import annotations

import http.client
import json
import uuid
from contextlib import closing
from pathlib import Path

import pytest

from tests.cluster.harness import Cluster, until
from tests.cluster.serving.support import children, post, tensors
from tests.support.gguf import conversation, write_gguf

pytestmark = pytest.mark.cluster

CHAT = "/v1/chat/completions"
HI = {"model": "tiny", "messages": [{"role": "user", "content": "hi"}], "temperature": 0}
"""Without `max_tokens` it takes minutes."""


def send(address: str, path: str, body: object, **headers: str) -> http.client.HTTPConnection:
    connection = http.client.HTTPConnection(address, timeout=60)
    connection.request("POST", path, json.dumps(body), headers)
    return connection


def events(response: http.client.HTTPResponse) -> list[bytes]:
    return [line.removeprefix(b"data: ") for line in response.read().splitlines() if line.startswith(b"data: ")]


def engines(cluster: Cluster) -> list[tuple[str, int]]:
    found = [(node, pid) for node in cluster.names() for pid in children(cluster, node, "idunno.runner.main")]
    return [(node, pid) for node, pid in found if "xllamacpp" in Path(f"/proc/{pid}/maps").read_text()]


def worker_of(cluster: Cluster, request: str) -> str:
    spans = json.loads(cluster.look("trace", request, "--json"))["spans"]
    return next(span["node"] for span in spans if span["name"] == "computing")


def worker_of_new_chat(cluster: Cluster, address: str) -> str:
    body = {"model": "both", "messages": conversation(uuid.uuid4().hex[:8], 1), "max_tokens": 1}
    with closing(send(address, CHAT, body)) as connection:
        return worker_of(cluster, connection.getresponse().headers["x-request-id"])


def check_conversations_stay_cached(cluster: Cluster, model: str) -> None:
    """Four of them need every slot of both workers."""
    before = dict.fromkeys("abcd", 0)
    for turn, member in enumerate(cluster.members(), 1):
        for topic in sorted(before, reverse=turn == 2):
            body = {"model": model, "messages": conversation(topic, turn), "max_tokens": 2}
            usage = post(member["http"], CHAT, body)["usage"]
            assert usage["prompt_tokens_details"]["cached_tokens"] >= before[topic]
            before[topic] = usage["prompt_tokens"]


def test_a_chat_model_serves_every_kind_of_request_through_another_node(tmp_path):
    write_gguf(tmp_path / "tiny" / "tiny.gguf", context=65_536)
    (tmp_path / "tiny" / "requirements.txt").touch()  # the node's packages
    (tmp_path / "rows.csv").write_text("id,prompt\n" + "".join(f"{row},hi\n" for row in range(20)))
    with Cluster(3, real_children=True) as cluster:
        options = "--option", "context=65536", "--option", "slots=2"
        cluster.command("deploy", "tiny", str(tmp_path / "tiny"), "--workers", "1", *options)
        ((worker, pid),) = engines(cluster)
        address = next(one["http"] for one in cluster.members() if one["name"] != worker)
        text = post(address, CHAT, HI | {"max_tokens": 8})["choices"][0]["message"]["content"]
        output = {"text": text, "finish_reason": "length", "prompt_tokens": 21, "completion_tokens": 8}

        # A native request that never ends leaves the process, and the other slot, to the rest.
        endless = send(address, "/models/tiny?temperature=0", "hi")
        native = "/models/tiny?temperature=0&max_tokens=8"
        assert post(address, native, ["hi", "hi"])["outputs"] == [output, output]
        chunks = events(send(address, native, "hi", accept="text/event-stream").getresponse())
        assert [json.loads(chunk) for chunk in chunks[:8]] == list(text)
        params, prompt = {"temperature": 0, "max_tokens": 8}, {"name": "prompt", "datatype": "BYTES", "shape": [1]}
        request = {"inputs": [prompt | {"data": ["hi"]}], "parameters": params}
        assert json.loads(tensors(post(address, "/v2/models/tiny/infer", request))["output"][2][0]) == output
        cluster.command("app", "set", "asks", "tiny")
        answer = until(
            lambda: post(address, "/models/asks", {"prompt": "hi"} | params).get("outputs"), "the application"
        )
        assert answer == [output]
        job = "--param", "temperature=0", "--param", "max_tokens=8", "--output", str(tmp_path / "out")
        cluster.command("infer", "tiny", str(tmp_path / "rows.csv"), *job)
        assert [json.loads(line)["output"] for line in (tmp_path / "out").read_text().splitlines()] == [output] * 20

        cluster.command("deploy", "both", str(tmp_path / "tiny"), "--workers", "2", "--option", "slots=2")
        until(lambda: worker_of_new_chat(cluster, address) != worker_of_new_chat(cluster, address), "both workers")
        check_conversations_stay_cached(cluster, "both")

        # Two streams can begin only if that request has lost its slot with its client.
        endless.close()
        streams = [send(address, CHAT, HI | {"stream": True}).getresponse() for _ in range(2)]
        assert (worker, pid) in engines(cluster)
        assert not list(Path(cluster.directory, worker).rglob("engine.sock"))
        cluster.kill(worker)
        for stream in streams:
            assert json.loads(events(stream)[-1])["error"]["type"] == "server_error"
