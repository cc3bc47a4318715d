"""Tool loops with a model that was trained for them, through each API's own client.

The model is a download of 3.4 GB, and its conversion needs about 12 GB of memory.
"""

from __future__ import annotations

import asyncio
import json
import re

import agents
import anthropic
import openai
import pytest
import torch
import transformers

from tests.models.chat.smol import write_f16

SMOL = "HuggingFaceTB/SmolLM2-1.7B-Instruct"
TEMPLATE = """{%- if tools %}<|im_start|>system
Call functions to answer the question. These are your tools:
<tools>{{ tools | tojson }}</tools>

Write calls in exactly this format, without other text:
<tool_call>[{"name": "function_name", "arguments": {"argument": "value"}}]</tool_call><|im_end|>
{% endif %}
{%- for m in messages %}<|im_start|>{{ "user" if m.role == "tool" else m.role }}
{% if m.role == "tool" %}The function has returned: {{ m.content }}
Now answer my question in a sentence, without a call.{% else %}{{ m.content or "" }}{% endif %}
{%- if m.tool_calls %}<tool_call>[{% for c in m.tool_calls %}{{ ", " if not loop.first }}
{{- '{"name": "' + c.function.name + '", "arguments": ' }}{{ c.function.arguments | tojson }}}
{%- endfor %}]</tool_call>{% endif %}<|im_end|>
{% endfor %}
{%- if add_generation_prompt %}<|im_start|>assistant
{% endif %}"""
"""The model's own template has no tools. This one has the tags that the model was trained on."""


def tool(name, description, argument):
    schema = {"type": "object", "properties": {argument: {"type": "string"}}, "required": [argument]}
    return {"name": name, "description": description, "parameters": schema}


TOOLS = [tool("share_price", "The price of a share.", "ticker"), tool("weather", "The weather in a city.", "city")]
QUESTION = [{"role": "user", "content": "How is the weather in Tromsø and in Lima?"}]


def calls_of_transformers(model, tokenizer):
    tools = [{"type": "function", "function": function} for function in TOOLS]
    prompt = tokenizer.apply_chat_template(QUESTION, tools=tools, add_generation_prompt=True, return_tensors="pt")
    tokens = model.generate(**prompt, do_sample=False, max_new_tokens=100)[0, prompt["input_ids"].shape[1] :]
    calls = json.loads(re.search("<tool_call>(.*)</tool_call>", tokenizer.decode(tokens), re.DOTALL)[1])
    return [(call["name"], call["arguments"]) for call in calls]


@pytest.fixture(scope="module")
def expected(cluster, tmp_path_factory):
    """Deploys the model, and returns the calls that it makes in transformers."""
    tokenizer, file = transformers.AutoTokenizer.from_pretrained(SMOL), tmp_path_factory.mktemp("smol") / "smol.gguf"
    tokenizer.chat_template = TEMPLATE
    model = transformers.AutoModelForCausalLM.from_pretrained(SMOL, dtype=torch.float32)
    calls = calls_of_transformers(model, tokenizer)
    assert calls == [("weather", {"city": "Tromsø"}), ("weather", {"city": "Lima"})]
    write_f16(model, tokenizer, file)
    del model
    options = "--workers", "1", "--option", "context=1024", "--option", "slots=1"
    cluster.command("deploy", "tools", str(file), *options, timeout_s=900)
    file.unlink()
    yield calls
    cluster.command("undeploy", "tools", "--yes")


@pytest.fixture
def url(cluster):
    return f"http://{cluster.members()[0]['http']}"


def test_responses_has_the_calls_of_transformers(url, expected):
    tools = [{"type": "function", **function} for function in TOOLS]
    asked = {"model": "tools", "input": QUESTION, "tools": tools, "temperature": 0, "max_output_tokens": 100}
    with openai.OpenAI(base_url=f"{url}/v1", api_key="unused", max_retries=0) as client:
        with client.responses.stream(**asked) as stream:
            streamed = stream.get_final_response()
        for response in (streamed, client.responses.create(**asked)):
            assert [(call.name, json.loads(call.arguments)) for call in response.output] == expected


def test_messages_has_the_calls_of_transformers_and_uses_their_results(url, expected):
    tools = [{"name": t["name"], "description": t["description"], "input_schema": t["parameters"]} for t in TOOLS]
    asked = {"model": "tools", "tools": tools, "max_tokens": 100, "extra_body": {"temperature": 0}}
    with anthropic.Anthropic(base_url=url, api_key="unused", max_retries=0) as client:
        with client.messages.stream(messages=QUESTION, **asked) as stream:
            streamed = stream.get_final_message()
        for message in (streamed, client.messages.create(messages=QUESTION, **asked)):
            assert message.stop_reason == "tool_use"
            assert [(call.name, call.input) for call in message.content] == expected
        results = [
            {"type": "tool_result", "tool_use_id": call.id, "content": f"{degrees} degrees in {call.input['city']}"}
            for call, degrees in zip(message.content, (3, 27), strict=True)
        ]
        turns = [{"role": "assistant", "content": message.content}, {"role": "user", "content": results}]
        last = client.messages.create(messages=QUESTION + turns, **asked)
    assert last.stop_reason == "end_turn"
    assert re.findall(r"\d+", last.content[0].text) == ["3", "27"]


@pytest.mark.usefixtures("expected")
def test_an_agent_answers_with_the_result_of_its_tool(url):
    @agents.function_tool
    def weather(city: str) -> str:
        """The weather in a city."""
        return f"27 degrees in {city}"

    async def run():
        async with openai.AsyncOpenAI(base_url=f"{url}/v1", api_key="unused", max_retries=0) as client:
            settings = agents.ModelSettings(temperature=0, max_tokens=100)
            served = agents.OpenAIResponsesModel("tools", client)
            agent = agents.Agent(name="forecaster", model=served, tools=[weather], model_settings=settings)
            return await agents.Runner.run(agent, "How is the weather in Lima?", max_turns=3)

    result = asyncio.run(run())
    _, output, _ = result.new_items
    assert output.output == "27 degrees in Lima"
    assert "27" in result.final_output
