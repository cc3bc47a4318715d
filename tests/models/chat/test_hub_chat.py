# SmolLM2, converted to GGUF, against transformers, through a cluster and OpenAI's client.
from __future__ import annotations

import json
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import openai
import pydantic
import pytest
import torch
import transformers

from tests.models.chat.smol import write_f16

SMOL = "HuggingFaceTB/SmolLM2-135M-Instruct"
TOKENS = 16
CONVERSATIONS = [
    [{"role": "user", "content": "What is the capital of France?"}],
    [{"role": "system", "content": "Answer in one word."}, {"role": "user", "content": "Name a colour."}],
    [
        {"role": "user", "content": "My name is Ada."},
        {"role": "assistant", "content": "Hello, Ada."},
        {"role": "user", "content": "What is my name?"},
    ],
    [{"role": "user", "content": "Translate into English: Привет, мир! 你好 🙂"}],
    [{"role": "user", "content": ""}],
    [{"role": "user", "content": "Summarise this. " + "The river rose, and the town built a wall. " * 30}],
]


class City(pydantic.BaseModel):
    is_capital: bool
    floors: int


@pytest.mark.usefixtures("folder")
def test_a_gguf_model_writes_the_greedy_tokens_of_transformers(cluster, compared):
    tokenizer = transformers.AutoTokenizer.from_pretrained(SMOL)
    model = transformers.AutoModelForCausalLM.from_pretrained(SMOL, dtype=torch.float32)
    write_f16(model, tokenizer, Path("smol.gguf"))

    def reference(messages):
        prompt = tokenizer.apply_chat_template(messages, add_generation_prompt=True, return_tensors="pt")
        count = prompt["input_ids"].shape[1]
        tokens = model.generate(**prompt, do_sample=False, max_new_tokens=TOKENS)[0, count:].tolist()
        reason = "stop" if tokens[-1] == tokenizer.eos_token_id else "length"
        return tokenizer.decode(tokens, skip_special_tokens=True), reason, count, len(tokens)

    expected = list(map(reference, CONVERSATIONS))
    cluster.command("deploy", "smol", str(Path("smol.gguf").resolve()), "--workers", "1", timeout_s=600)
    client = openai.OpenAI(base_url=f"http://{cluster.members()[0]['http']}/v1", api_key="none", max_retries=0)
    greedy = {"model": "smol", "temperature": 0, "max_tokens": TOKENS}

    def outcome(response):
        (choice,), usage = response.choices, response.usage
        return choice.message.content, choice.finish_reason, usage.prompt_tokens, usage.completion_tokens

    def streamed(messages):
        with client.chat.completions.stream(messages=messages, stream_options={"include_usage": True}, **greedy) as one:
            one.until_done()
            return outcome(one.current_completion_snapshot)

    assert [outcome(client.chat.completions.create(messages=one, **greedy)) for one in CONVERSATIONS] == expected
    with ThreadPoolExecutor(len(CONVERSATIONS)) as threads:
        assert list(threads.map(streamed, CONVERSATIONS)) == expected
    Path("rows.jsonl").write_text("".join(json.dumps({"messages": one}) + "\n" for one in CONVERSATIONS))
    params = "--param", "temperature=0", "--param", f"max_tokens={TOKENS}"
    cluster.command("infer", "smol", str(Path("rows.jsonl").resolve()), *params, "--output", str(Path("out").resolve()))
    assert [tuple(json.loads(line)["output"].values()) for line in Path("out").read_text().splitlines()] == expected

    parsed = client.chat.completions.parse(
        messages=CONVERSATIONS[0], response_format=City, **greedy | {"max_tokens": 99}
    )
    assert isinstance(parsed.choices[0].message.parsed, City)
    with pytest.raises(openai.BadRequestError) as raised:
        client.chat.completions.create(messages=[{"role": "user", "content": "word " * 5000}], stream=True, **greedy)
    assert raised.value.code == "context_length_exceeded"
    compared(SMOL, "text-generation", "transformers", None)
