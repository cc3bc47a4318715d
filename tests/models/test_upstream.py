# Two real llama-servers as one model, called with OpenAI's client.
from __future__ import annotations

import json
import shutil
import subprocess
import urllib.request
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress

import openai
import pytest

from tests.cluster.harness import Cluster, CommandFailed, free_ports, until
from tests.support.gguf import write_gguf

pytestmark = pytest.mark.skipif(not shutil.which("llama-server"), reason="llama-server is not on PATH")

KEY, VARIABLE = "sk-only-for-this-test", "IDUNNO_UPSTREAM_KEY"
HELLO = {"model": "llm", "messages": [{"role": "user", "content": "hi"}], "temperature": 0, "max_tokens": 8}


def busy_slots(port):
    """None while it is starting."""
    request = urllib.request.Request(f"http://127.0.0.1:{port}/slots", headers={"Authorization": f"Bearer {KEY}"})
    with suppress(OSError), urllib.request.urlopen(request, timeout=10) as response:
        return sum(slot["is_processing"] for slot in json.load(response))
    return None


def test_two_llama_servers_serve_as_one_model(tmp_path, monkeypatch):
    monkeypatch.setenv(VARIABLE, KEY)
    model, first = write_gguf(tmp_path / "tiny.gguf", context=65_536), free_ports(2)
    ports, servers = (first, first + 1), []
    with ExitStack() as stack:
        for port in ports:
            words = f"--host 127.0.0.1 --port {port} --offline --api-key {KEY} --threads 1 --parallel 1 --alias tiny"
            command = ["llama-server", "--model", str(model), *words.split()]
            servers.append(stack.enter_context(subprocess.Popen(command, stderr=subprocess.DEVNULL)))
            stack.callback(servers[-1].kill)
        cluster = stack.enter_context(Cluster(1))
        until(lambda: list(map(busy_slots, ports)) == [0, 0], "the servers")
        source = "openai:" + ",".join(f"http://127.0.0.1:{port}/v1" for port in ports)
        with pytest.raises(CommandFailed, match="server 1 of 2 refuses"):
            cluster.command("deploy", "llm", source)
        cluster.command("deploy", "llm", source, "--option", f"key_env={VARIABLE}")

        def connect(address, key):
            return stack.enter_context(openai.OpenAI(base_url=f"http://{address}/v1", api_key=key, max_retries=0))

        ours, theirs = connect(cluster.members()[0]["http"], "none"), connect(f"127.0.0.1:{first}", KEY)
        create, expected = ours.chat.completions.create, theirs.chat.completions.create(**HELLO).choices[0].message
        chunks = list(create(**HELLO, stream=True))
        assert "".join(one.choices[0].delta.content or "" for one in chunks) == expected.content
        assert {(one.model, one.usage) for one in chunks} == {("llm", None)}
        assert ours.completions.create(model="llm", prompt="hi", max_tokens=3).usage.completion_tokens == 3
        with pytest.raises(openai.BadRequestError, match="context size"):
            ours.completions.create(model="llm", prompt="x" * 70_000)

        with create(**HELLO | {"max_tokens": 60_000}, stream=True) as endless:
            next(endless)
            assert sum(map(busy_slots, ports)) == 1
        until(lambda: not any(map(busy_slots, ports)), "the end of a cancelled request", timeout_s=5)

        with ThreadPoolExecutor(4) as clients:
            responses = [clients.submit(create, **HELLO) for _ in range(60)]
            responses[10].result()
            servers[0].kill()
        assert {one.result().choices[0].message.content for one in responses} == {expected.content}
