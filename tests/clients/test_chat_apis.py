"""Responses and Messages with `openai`, `anthropic` and the Agents SDK, which validate each event.

The same tiny GGUF file is deployed, and served by a registered llama-server.
"""

from __future__ import annotations

import asyncio
import os
import shutil
import subprocess
from typing import Literal

import pytest

from tests.clients.nodes import python, running

os.environ["OPENAI_AGENTS_DISABLE_TRACING"] = "1"
agents, anthropic, openai, pydantic = map(pytest.importorskip, ("agents", "anthropic", "openai", "pydantic"))

MAKE = """
import pathlib, sys
from tests.cluster.harness import free_ports
from tests.support import gguf
gguf.write_gguf(pathlib.Path(sys.argv[1], "tiny.gguf"), template=gguf.TOOL_TEMPLATE, context=4096)
print(free_ports(1), gguf.END, gguf.CALL)
"""
HELLO = [{"role": "user", "content": "hello"}]
GREEDY = {"max_tokens": 12, "extra_body": {"temperature": 0}}
STRICT = {"api_key": "unused", "max_retries": 0, "_strict_response_validation": True}


class Verdict(pydantic.BaseModel):
    answer: Literal["yes", "no"]


class Site:
    def __init__(self, nodes, folder):
        self.nodes, self.folder = nodes, folder
        self.port, end, call = python(MAKE, str(folder)).split()
        (folder / "requirements.txt").touch()
        self.calling = {"logit_bias": {end: 100, call: 80}, "temperature": 0}  # it ends as soon as it may
        self.url = f"http://{nodes.command('members')[-1]['http']}"
        self.openai = openai.OpenAI(base_url=f"{self.url}/v1", **STRICT)
        self.anthropic = anthropic.Anthropic(base_url=self.url, **STRICT)


@pytest.fixture(scope="module")
def site(tmp_path_factory):
    with running(2) as nodes:
        site = Site(nodes, tmp_path_factory.mktemp("model"))
        with site.openai, site.anthropic:
            yield site


@pytest.fixture(scope="module", params=["gguf", "server"])
def model(request, site):
    if request.param == "gguf":
        site.nodes.command("deploy", "gguf", str(site.folder))
        yield "gguf"
        return
    if not shutil.which("llama-server"):
        pytest.skip("llama-server is not on PATH")
    command = f"llama-server -m tiny.gguf --host 127.0.0.1 --port {site.port} --offline --threads 1 --parallel 1"
    address = f"http://127.0.0.1:{site.port}/v1"
    with subprocess.Popen(command.split(), cwd=site.folder, stderr=subprocess.DEVNULL) as server:
        try:
            with openai.OpenAI(base_url=address, api_key="unused", max_retries=8) as waiting:
                waiting.completions.create(model="tiny", prompt="a", max_tokens=1)
            site.nodes.command("deploy", "server", f"openai:{address}")
            yield "server"
        finally:
            server.kill()


def both_ways(site, **asked):
    with site.anthropic.messages.stream(**asked) as stream:
        streamed = stream.get_final_message()
    return streamed, site.anthropic.beta.messages.create(**asked)


def prompt_tokens(message):
    return message.usage.input_tokens + message.usage.cache_read_input_tokens


def test_text_and_usage_equal_those_of_a_chat_completion(site, model):
    chat = site.openai.chat.completions.create(
        model=model, messages=[{"role": "system", "content": "Be brief."}, *HELLO], **GREEDY
    )
    text, tokens = chat.choices[0].message.content, chat.usage.prompt_tokens
    asked = {"model": model, "instructions": "Be brief.", "input": "hello", "max_output_tokens": 12, "temperature": 0}
    events = list(site.openai.responses.create(**asked, stream=True))
    assert "".join(event.delta for event in events if event.type == "response.output_text.delta") == text
    for response in (events[-1].response, site.openai.responses.create(**asked, store=True, metadata={"a": "b"})):
        assert (response.output_text, response.status, response.usage.input_tokens) == (text, "incomplete", tokens)
    asked = {"model": model, "system": "Be brief.", "messages": HELLO}
    assert site.anthropic.messages.count_tokens(**asked).input_tokens == tokens
    for message in both_ways(site, **asked, **GREEDY):
        assert (message.content[0].text, message.stop_reason, prompt_tokens(message)) == (text, "max_tokens", tokens)
    for message in both_ways(site, **asked, **GREEDY, stop_sequences=["?", text[4:8]]):
        assert message.content[0].text == text[:4]
        assert message.stop_sequence == (text[4:8] if model == "gguf" else None)


def test_prefill_is_continued_or_refused(site, model):
    text = site.anthropic.messages.create(model=model, messages=HELLO, **GREEDY).content[0].text
    asked = {"model": model, "messages": [*HELLO, {"role": "assistant", "content": text[:4]}], **GREEDY}
    if model == "gguf":
        assert [message.content[0].text[:8] for message in both_ways(site, **asked)] == [text[4:]] * 2
    else:
        with pytest.raises(anthropic.BadRequestError, match="prefill"):
            both_ways(site, **asked)


def test_structured_output_is_parsed(site, model):
    asked = {"model": model, "input": "hello", "text_format": Verdict, "extra_body": site.calling}
    with site.openai.responses.stream(**asked) as stream:
        verdict = stream.get_final_response().output_parsed
    assert isinstance(verdict, Verdict)
    assert site.openai.responses.parse(**asked).output_parsed == verdict
    asked = {"model": model, "messages": HELLO, "max_tokens": 200, "output_format": Verdict, "extra_body": site.calling}
    with site.anthropic.messages.stream(**asked) as stream:
        assert stream.get_final_message().parsed_output == verdict
    assert site.anthropic.messages.parse(**asked).parsed_output == verdict


def test_tool_loop_of_messages(site, model):
    schema = {"type": "object", "properties": {"city": {"type": "string"}}, "required": ["city"]}
    asked = {"model": model, "messages": HELLO, "tools": [{"name": "weather", "input_schema": schema}]}
    sampling = {"max_tokens": 50, "extra_body": site.calling}
    for message in both_ways(site, **asked, **sampling, tool_choice={"type": "tool", "name": "weather"}):
        (call,) = message.content
        assert (message.stop_reason, call.name, call.input) == ("tool_use", "weather", {"city": "Oslo"})
        result = {"type": "tool_result", "tool_use_id": call.id, "content": "rain"}
        asked["messages"] = [*HELLO, {"role": "assistant", "content": [call]}, {"role": "user", "content": [result]}]
        last = site.anthropic.messages.create(**asked, **sampling)
        assert last.stop_reason == "end_turn"
        assert (
            site.anthropic.messages.count_tokens(**asked).input_tokens == prompt_tokens(last) > prompt_tokens(message)
        )


def test_tool_loop_of_the_agents_sdk(site, model):
    @agents.function_tool
    def weather(city: str) -> str:
        return f"rain in {city}"

    async def run():
        async with openai.AsyncOpenAI(base_url=f"{site.url}/v1", **STRICT) as client:
            settings = agents.ModelSettings(tool_choice="required", extra_body=site.calling)
            served = agents.OpenAIResponsesModel(model, client)
            agent = agents.Agent(name="a", instructions="Help.", model=served, tools=[weather], model_settings=settings)
            first = await agents.Runner.run(agent, "hello")
            second = agents.Runner.run_streamed(agent, first.to_input_list() + HELLO)
            assert [event async for event in second.stream_events()]
            return first, second

    for result in asyncio.run(run()):
        _, output, answer = result.new_items
        assert (output.output, answer.type) == ("rain in Oslo", "message_output_item")


def test_a_prompt_beyond_the_context_is_counted_and_refused(site, model):
    count, long = site.anthropic.messages.count_tokens, [{"role": "user", "content": "hello" + "x" * 5000}]
    assert count(model=model, messages=long).input_tokens == count(model=model, messages=HELLO).input_tokens + 5000
    with pytest.raises(anthropic.BadRequestError, match="prompt is too long"):
        both_ways(site, model=model, messages=long, **GREEDY)
    with pytest.raises(openai.BadRequestError, check=lambda error: error.code == "context_length_exceeded"):
        site.openai.responses.create(model=model, input=long, stream=True)


def test_a_limited_key_lists_and_calls_only_its_model(site, model):
    key = site.nodes.command("token", "new", "--http", "shop", "--allow", "predict", "--model", model)["token"]
    client = site.anthropic.with_options(api_key=key, max_retries=2)
    assert [listed.display_name for listed in client.models.list()] == [site.anthropic.models.retrieve(model).id]
    assert client.messages.create(model=model, messages=HELLO, **GREEDY)._request_id
    with pytest.raises(anthropic.PermissionDeniedError, match="permission_error"):
        client.messages.count_tokens(model="other", messages=HELLO)
    with pytest.raises(anthropic.AuthenticationError, match="authentication_error"):
        client.with_options(api_key=key[:-2]).models.list()
