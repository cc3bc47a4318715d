"""Tool loops of real clients with a scripted server that reasons, and may take its time."""

from __future__ import annotations

import json
import re
import time
from concurrent.futures import ThreadPoolExecutor

import pytest

from tests.clients.nodes import ROOT, javascript, running
from tests.support.samples.openai_servers import USAGE, Server, event

anthropic, langchain, openai = map(pytest.importorskip, ("anthropic", "langchain_openai", "openai"))

STRICT = {"api_key": "unused", "max_retries": 0, "_strict_response_validation": True}
THOUGHT, ANSWER = "I should ask.", "It rains in Oslo. Thoughts: I should ask."


def respond(exchange):
    """It calls the first tool. Then it repeats the result, and the reasoning that it got back."""
    messages, tools = exchange.body["messages"], exchange.body.get("tools")
    thoughts = "".join(one.get("reasoning", "") for one in messages if one.get("tool_calls"))
    results = [one["content"] for one in messages if one["role"] == "tool"]
    deltas = [{"role": "assistant", "reasoning": THOUGHT}, {"content": "Well."}]
    if results:
        deltas[1] = {"content": f"{results[0]} Thoughts: {thoughts}"}
    elif tools:
        tool = tools[0]["function"]
        called = {
            "name": tool["name"],
            "arguments": json.dumps(dict.fromkeys(tool["parameters"]["properties"], "Oslo")),
        }
        deltas.append({"tool_calls": [{"index": 0, "id": "c", "type": "function", "function": called}]})
    head = {"id": "a", "object": "chat.completion.chunk", "created": 1, "model": "theirs"}
    ending = {"index": 0, "finish_reason": "tool_calls" if deltas[2:] else "stop"}
    if not exchange.body.get("stream"):
        message = {name: value for delta in deltas for name, value in delta.items()}
        return exchange.json({"choices": [ending | {"message": message}], "usage": USAGE})
    choices = [*({"index": 0, "delta": delta, "finish_reason": None} for delta in deltas), ending | {"delta": {}}]
    *parts, last = [event(head | {"choices": [one], "usage": USAGE}) for one in choices]
    is_slow = messages[0]["content"] == "slowly"  # long enough for pings before and inside the text
    time.sleep(16 * is_slow)
    exchange.stream(*parts, ends=False)
    time.sleep(10 * is_slow)
    last += event(b"[DONE]")
    return exchange.wfile.write(b"%x\r\n%b\r\n0\r\n\r\n" % (len(last), last))


@pytest.fixture(scope="module")
def url():
    with running(1) as nodes, Server() as server:
        server.respond = respond
        nodes.command("deploy", "qwen", f"openai:{server.address}")
        yield f"http://{nodes.command('members')[0]['http']}"


def run_recipe(url, more):
    """The lines that the guide's JavaScript prints, and then those of `more`."""
    (recipe,) = re.findall(
        r"```javascript\n(.*?)```", (ROOT / "docs/integrations/openai-api.md").read_text(), re.DOTALL
    )
    return javascript(recipe.replace("http://localhost:8000", url) + more).splitlines()


def test_the_guides_recipe_for_the_ai_sdk(url):
    more = """
    import { streamText } from 'ai'
    const streamed = streamText({ ...agent, prompt: 'hi' })
    console.log([await streamed.text, await streamed.reasoningText, first.reasoningText, turn.length].join('\\n'))
    console.log((await generateText({ ...agent, model: idunno.chat('qwen'), messages })).text)
    await generateText({ ...agent, model: idunno('qwen'), messages }).catch(error => console.log(error.message))
    """
    *lines, of_chat, of_defaults = run_recipe(url, more)
    assert lines == [ANSWER] * 3 + [THOUGHT] * 2 + ["3"]  # the call, its result and the answer
    assert of_chat.startswith("It rains in Oslo.")
    assert "store: false" in of_defaults


@pytest.mark.parametrize("streaming", [False, True])
def test_langchain_shows_reasoning_and_returns_it(url, streaming):
    def weather(city: str):
        """The weather in a city."""

    settings = {"base_url": f"{url}/v1", "api_key": "unused", "reasoning": {"summary": "auto"}, "streaming": streaming}
    model = langchain.ChatOpenAI(model="qwen", **settings).bind_tools([weather])
    first = model.invoke("hi")
    assert [block["reasoning"] for block in first.content_blocks if block["type"] == "reasoning"] == [THOUGHT]
    result = {"role": "tool", "tool_call_id": first.tool_calls[0]["id"], "content": "It rains in Oslo."}
    assert model.invoke(["hi", first, result]).text == ANSWER


def test_loop_with_a_custom_tool(url):
    asked = {"model": "qwen", "tools": [{"type": "custom", "name": "weather"}], "reasoning": {"summary": "auto"}}
    with openai.OpenAI(base_url=f"{url}/v1", **STRICT) as client:
        with client.responses.stream(**asked, input="hi", include=["reasoning.encrypted_content"]) as stream:
            thought, _, call = stream.get_final_response().output
        assert (thought.summary[0].text, call.type, call.input) == (THOUGHT, "custom_tool_call", "Oslo")
        result = {"type": "custom_tool_call_output", "call_id": call.call_id, "output": "It rains in Oslo."}
        assert client.responses.create(**asked, input=[thought, call, result]).output_text == ANSWER


def test_clients_read_a_stream_with_pings(url):
    asked = {"model": "qwen", "messages": [{"role": "user", "content": "slowly"}]}
    more = """
    import { streamText } from 'ai'
    import OpenAI from 'openai'
    const client = new OpenAI({ baseURL: 'NODE/v1', apiKey: 'unused' })
    const onError = ({ error }) => console.log(error)
    const texts = [model, idunno.chat('qwen')].map(model => streamText({ model, prompt: 'slowly', onError }).text)
    texts.push(client.responses.stream({ model: 'qwen', input: 'slowly' }).finalResponse().then(one => one.output_text))
    texts.push(client.chat.completions.stream(ASKED).finalContent())
    console.log((await Promise.all(texts)).join('\\n'))
    """.replace("NODE", url).replace("ASKED", json.dumps(asked))

    def final(manager, kind):
        with manager as stream:
            return getattr(stream, f"get_final_{kind}")()

    with (
        openai.OpenAI(base_url=f"{url}/v1", **STRICT) as client,
        anthropic.Anthropic(base_url=url, **STRICT) as other,
        ThreadPoolExecutor(5) as pool,
    ):
        chat = pool.submit(final, client.chat.completions.stream(**asked), "completion")
        response = pool.submit(final, client.responses.stream(model="qwen", input="slowly"), "response")
        text = pool.submit(final, other.messages.stream(**asked, max_tokens=9), "text")
        node = {"model": "qwen", "base_url": f"{url}/v1", "api_key": "unused", "streaming": True}
        models = [langchain.ChatOpenAI(**node, use_responses_api=uses) for uses in (False, True)]
        chained = pool.map(lambda model: model.invoke("slowly").text, models)
        texts = [*run_recipe(url, more)[2:], *chained, text.result(), response.result().output_text]
        assert [*texts, chat.result().choices[0].message.content] == ["Well."] * 9
