# GGUF models on the real engine, with a tiny model, in this process.
from __future__ import annotations

import json
import os
import queue
import re
import threading
from functools import partial
from pathlib import Path

import msgspec
import pytest

from idunno.base.errors import InvalidArgument
from idunno.ipc.prompts import prefixes_of
from idunno.models.kinds import find_model, select
from idunno.models.kinds.repositories import Choices, Repository
from idunno.models.openai import CHAT, COMPLETIONS, COUNT_ONLY, PREFILL, ApiError, Call
from idunno.models.options import Options
from idunno.models.request_fields import CONSTRAINTS, GENERATION
from idunno.plugins.runtimes.gguf import requests, sizes
from idunno.plugins.runtimes.gguf.header import Header
from idunno.plugins.runtimes.gguf.slots import WAITING_MAX, Slots, Work
from idunno.plugins.runtimes.gguf.stops import until_stop
from idunno.runner.calls import _predict_in_steps
from idunno.runner.interface.calls import Calls
from tests.support.gguf import CALL, END, TOOL_TEMPLATE, conversation, token, write_gguf
from tests.support.python_models import Process
from tests.unit.plugins.runtimes.gguf_models import WEATHER, refusal, served

HI = [{"role": "user", "content": "hi"}]
HI_TOKENS = len("^user\nhi$\n^assistant\n")
GREEDY = {"temperature": 0, "max_tokens": 12}


@pytest.fixture(scope="module")
def tiny(tmp_path_factory):
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(os, "environ", dict(os.environ))
        return served(tmp_path_factory.mktemp("gguf"), Choices(options={"context": "256", "slots": "2"}))


def text_of(response) -> str:
    return response["choices"][0]["message"]["content"]


# -- selecting files -------------------------------------------------------------------------------

QUANTISED = ["m-Q8_0.gguf", "m-Q4_K_M.gguf", "m-IQ4_XS.gguf", "m-fp16.gguf", "mmproj-Q4_K_M.gguf", "imatrix.gguf"]
SPLIT = ["BF16/m-BF16-00001-of-00002.gguf", "BF16/m-BF16-00002-of-00002.gguf"]


def selected(names, task="", config=b"{}", **choices):
    found = select(Repository("hf:a/b", dict.fromkeys(names, 9), lambda name: config, task), Choices(**choices))
    return found and found[1]


@pytest.mark.parametrize(
    ("names", "quantize", "files"),
    [
        (QUANTISED + SPLIT, "", ["m-Q4_K_M.gguf"]),
        (QUANTISED, "q8_0", ["m-Q8_0.gguf"]),
        (QUANTISED + SPLIT, "F16", ["m-fp16.gguf"]),
        (QUANTISED + SPLIT, "bf16", SPLIT),
        (["a-Q8_0.gguf", "b-Q8_0.gguf"], "b-Q8_0.gguf", ["b-Q8_0.gguf"]),
        (["Qwen2-q5_k_m.gguf", "Qwen2-q5_k_m-00001-of-00002.gguf", "Qwen2-q2_k.gguf"], "", ["Qwen2-q5_k_m.gguf"]),
        (["m-imatrix-Q6_K.gguf", "m.imatrix.gguf"], "", ["m-imatrix-Q6_K.gguf"]),
        (["Q4_0/m.gguf", "Q8_0/m.gguf"], "Q8_0", ["Q8_0/m.gguf"]),
        (["m-MXFP4.gguf", "eagle3-m-Q8_0.gguf", "dflash-m-Q4_K_M.gguf", "m-F16.gguf"], "", ["m-MXFP4.gguf"]),
        (["m-Q4_0.gguf", "MTP/mtp-m-Q4_0.gguf", "dspark-m-Q4_0.gguf"], "Q4_0", ["m-Q4_0.gguf"]),
        (["m-Q4_0.gguf", "MTP/mtp-m-Q4_0.gguf"], "mtp-m-Q4_0.gguf", ["MTP/mtp-m-Q4_0.gguf"]),
        (["m-UD-Q4_K_M.gguf", "m-Q4_K_M.gguf"], "Q4_K_M", ["m-Q4_K_M.gguf"]),
        (["m-MTP-Q8_0.gguf"], "", ["m-MTP-Q8_0.gguf"]),
        (["m-UD-Q4_K_XL.gguf", "m-Q4_K_XL.gguf", "m-UD-Q8_K_XL.gguf"], "ud-Q4_K_XL", ["m-UD-Q4_K_XL.gguf"]),
        (["m-UD-Q4_K_XL.gguf", "m-UD-Q2_K_XL.gguf"], "", ["m-UD-Q4_K_XL.gguf"]),
        (["model.gguf", "README.md", "config.json"], "", ["model.gguf"]),
    ],
)
def test_one_model_of_a_repository_is_selected(names, quantize, files):
    assert selected(names, quantize=quantize).files == files


def test_a_default_among_several_quantisations_is_announced():
    assert selected(QUANTISED).notes == ["chose m-Q4_K_M.gguf (0.0 GB) of F16, IQ4_XS, Q4_K_M, Q8_0: see --quantize"]
    assert not selected(QUANTISED, quantize="Q8_0").notes


@pytest.mark.parametrize(
    ("names", "given", "told"),
    [
        (QUANTISED, {"quantize": "Q4_K"}, "no quantisation Q4_K: it has F16, IQ4_XS, Q4_K_M, Q8_0"),
        (["a-Q8_0.gguf", "b-Q8_0.gguf"], {}, "choose one of a-Q8_0, b-Q8_0"),
        (SPLIT[1:], {}, "has 2 parts, not 1"),
        (["mmproj-F16.gguf"], {}, "has no model"),
        (QUANTISED, {"task": "text-to-image"}, "only for text-generation"),
        (QUANTISED, {"options": {"slots": "0"}}, "from 1 to 32"),
        (QUANTISED, {"options": {"threads": "2"}}, "its options are context, slots"),
    ],
)
def test_a_repository_without_such_a_model_is_refused(names, given, told):
    with pytest.raises(InvalidArgument, match=told):
        selected(names, **given)


@pytest.mark.parametrize(
    ("model", "told"),
    [
        ({"architecture": "nomic-bert"}, "the architecture nomic-bert"),
        ({"architecture": "qwen3", "fields": {"qwen3.pooling_type": 3}}, "is an embedding model"),
        ({"architecture": "flux", "context": 0}, "the architecture flux"),
        ({"fields": {"general.type": "adapter"}}, "not a whole model"),
    ],
)
def test_a_file_that_generates_no_text_is_refused_before_its_upload(tmp_path, model, told):
    with pytest.raises(InvalidArgument, match=told):
        find_model(write_gguf(tmp_path / "m.gguf", **model))


def test_a_damaged_file_is_refused(tmp_path):
    path = write_gguf(tmp_path / "m.gguf")
    whole = path.read_bytes()
    huge = whole[:24] + b"\xff" * 8 + whole[32:]
    for content, told in [
        *((whole[:size], "damaged or cut off") for size in (4, 30, 900)),
        (whole[:-1], "cut off at"),
        (huge, "damaged"),
        (b"version https://git-lfs.github.com/spec/v1", "git lfs pull"),
    ]:
        path.write_bytes(content)
        with pytest.raises(InvalidArgument, match=told):
            find_model(path)


def test_the_defaults_fit_the_model_and_a_plain_machine():
    def chosen(most, kv_heads=8, **options):
        fields = {"context_length": most, "block_count": 32, "embedding_length": 4096, "attention.head_count": 32}
        fields = {f".{name}": value for name, value in (fields | {"attention.head_count_kv": kv_heads}).items()}
        return sizes.choose(Header(fields), 5 * 10**9, options)

    assert [chosen(131_072), chosen(300), chosen(8192, kv_heads=32)] == [(4096, 4), (300, 4), (4096, 2)]
    for context, told in ((16_384, "trained for a context of 8192"), (1000, "multiple of 256")):
        with pytest.raises(InvalidArgument, match=told):
            chosen(8192, context=context)


# -- the OpenAI API --------------------------------------------------------------------------------


def test_a_response_and_its_stream_agree(tiny):
    whole = tiny.call(CHAT, messages=HI, **GREEDY)
    *events, last = tiny.call(CHAT, messages=HI, stream=True, stream_options={"include_usage": True}, **GREEDY)
    assert (whole["object"], whole["model"], whole["choices"][0]["finish_reason"]) == ("chat.completion", "m", "length")
    assert "".join(event["choices"][0]["delta"].get("content") or "" for event in events) == text_of(whole)
    assert events[0]["choices"][0]["delta"]["role"] == "assistant"
    assert [event["choices"][0]["finish_reason"] for event in events] == [None] * (len(events) - 1) + ["length"]
    assert {(event["id"], event["model"], event["usage"]) for event in events} == {(last["id"], "m", None)}
    assert last["choices"] == []
    for usage in (whole["usage"], last["usage"]):
        assert (usage["prompt_tokens"], usage["completion_tokens"]) == (HI_TOKENS, 12)
    assert all("usage" not in event for event in tiny.call(CHAT, messages=HI, stream=True, **GREEDY))


def test_prefill_counting_and_the_stop_string_for_the_messages_api(tiny):
    text = text_of(tiny.call(CHAT, messages=HI, **GREEDY))
    asked = {"messages": [*HI, {"role": "assistant", "content": text[:4]}], PREFILL: True, **GREEDY}
    assert text_of(tiny.call(CHAT, **asked)).startswith(text[4:])
    assert tiny.call(CHAT, **asked | {COUNT_ONLY: True})["usage"]["total_tokens"] == HI_TOKENS + 4
    for stop, met in ((text[6:9], text[6:9]), ("?", None)):
        assert tiny.call(CHAT, **asked, stop=stop)["choices"][0]["stop_reason"] == met


def test_a_response_ends_for_the_reason_that_it_states(tiny):
    text = text_of(tiny.call(CHAT, messages=HI, **GREEDY))
    for fields, expected, reason in [
        ({"stop": text[4:6]}, text[: text.index(text[4:6])], "stop"),
        ({"max_completion_tokens": 3}, text[:3], "length"),
        ({"logit_bias": {str(END): 100}}, "", "stop"),
    ]:
        found = tiny.call(CHAT, messages=HI, **GREEDY | fields)
        assert (text_of(found), found["choices"][0]["finish_reason"]) == (expected, reason)


@pytest.mark.parametrize("endpoint", [CHAT, COMPLETIONS])
def test_only_a_whole_stop_string_removes_text(tiny, endpoint):
    asked = GREEDY | ({"messages": HI} if endpoint == CHAT else {"prompt": "x"})

    def written(choice):
        return choice.get("text") or (choice.get("delta") or choice.get("message") or {}).get("content") or ""

    whole = tiny.call(endpoint, **asked)
    text, read = written(whole["choices"][0]), whole["usage"]["prompt_tokens"]
    for stops in ([text[-3:] + "#"], [text + "#"], [text[2:6] + "#", text[4:8]], [text[-2:]], [text[0]]):
        ends = [(text.index(stop) + len(stop), text.index(stop)) for stop in stops if stop in text]
        tokens, length = min(ends, default=(12, 12))
        expected = text[:length], "stop" if ends else "length", read, tokens
        found = tiny.call(endpoint, stop=stops, **asked)
        *events, last = tiny.call(endpoint, stop=stops, stream=True, stream_options={"include_usage": True}, **asked)
        for choices, usage in (
            (found["choices"], found["usage"]),
            ([one["choices"][0] for one in events], last["usage"]),
        ):
            counts = usage["prompt_tokens"], usage["completion_tokens"]
            assert ("".join(map(written, choices)), choices[-1]["finish_reason"], *counts) == expected


def test_the_end_of_the_context_releases_the_beginning_of_a_stop_string(tiny):
    found = tiny.call(COMPLETIONS, prompt="b" * 250, max_tokens=99, logit_bias={str(token("a")): 100}, stop="a" * 9)
    assert found["choices"][0]["text"] == "a" * 6


def test_text_that_is_held_back_stays_in_its_field_and_in_order():
    deltas = [{"reasoning_content": "a<"}, {"content": "/b<"}, {"tool_calls": [{"index": 0}]}]
    chunks = ({"choices": [{"delta": one, "finish_reason": None}]} for one in deltas)
    found = [item for one in until_stop(chunks, ["</"]) for item in one["choices"][0]["delta"].items()]
    assert found == [
        *(("reasoning_content", "a"), ("reasoning_content", "<"), ("content", "/b"), ("content", "<")),
        ("tool_calls", [{"index": 0}]),
    ]


def test_the_seed_minus_one_is_random(tiny):
    assert len({text_of(tiny.call(CHAT, messages=HI, seed=-1, temperature=2, max_tokens=24)) for _ in range(3)}) > 1


def test_fields_of_other_servers_are_applied_or_refused_unless_they_change_nothing(tiny):
    text = text_of(tiny.call(CHAT, messages=HI, **GREEDY))
    for name, defaults in (CONSTRAINTS | GENERATION).items():
        assert refusal(tiny, CHAT, messages=HI, **{name: ["x"]}).param == name
        for value in (*defaults, "", [], {"choice": None}):
            requests.chat(Call({"messages": HI, name: value}), Header({}))
    assert text_of(tiny.call(CHAT, messages=HI, min_tokens=0, tfs_z=1.0, n_predict=-1, unheard_of=1, **GREEDY)) == text
    assert text_of(tiny.call(CHAT, messages=HI, do_sample=False, max_new_tokens=3)) == text[:3]
    sampled = {"messages": HI, "seed": 1, "temperature": 2, "max_tokens": 24, "repeat_penalty": 3}
    fields = [{}, {"typical_p": 0.1}, {"top_n_sigma": 0.01}, {"mirostat": 2}, {"repeat_last_n": -1}]
    usual, *others = (text_of(tiny.call(CHAT, **sampled | one)) for one in fields)
    assert usual not in others[:-1]


@pytest.mark.parametrize(
    "fields",
    [
        {"n_predict": -2},
        {"num_predict": -2},
        {"reasoning": {"effort": None}},
        {"thinking": {"type": None}},
        {"samplers": ["dry", "top_k", "typ_p", "top_p", "min_p", "xtc", "temperature"]},
    ],
)
def test_a_neutral_value_changes_nothing(fields):
    plain, given = (requests.chat(Call({"messages": HI} | one), Header({})) for one in ({}, fields))
    assert given == plain


def test_a_full_context_ends_the_response_and_a_longer_prompt_is_refused(tiny):
    found = tiny.call(COMPLETIONS, prompt="a" * 250, max_tokens=1000)
    assert (found["choices"][0]["finish_reason"], found["usage"]["total_tokens"]) == ("length", 256)
    for stream in (False, True):
        error = refusal(tiny, COMPLETIONS, prompt="a" * 256, stream=stream)
        assert (error.api_code, error.param) == ("context_length_exceeded", "prompt")
        assert "This model's maximum context length is 256 tokens" in str(error)


def test_seeds_repeat_and_choices_differ(tiny):
    first, again = (tiny.call(CHAT, messages=HI, seed=7, n=2, temperature=2, max_tokens=12) for _ in range(2))
    assert first["choices"] == again["choices"]
    assert first["choices"][0]["message"] != first["choices"][1]["message"]
    assert (first["usage"]["prompt_tokens"], first["usage"]["completion_tokens"]) == (HI_TOKENS, 24)


def test_parts_and_the_developer_role_are_their_plain_forms(tiny):
    parts = [{"type": "text", "text": "be"}, {"type": "text", "text": "brief"}]
    found = tiny.call(CHAT, messages=[{"role": "developer", "content": parts}, *HI], **GREEDY)
    prompt = "<|im_start|>system\nbe\nbrief<|im_end|>\n<|im_start|>user\nhi<|im_end|>\n<|im_start|>assistant\n"
    plain = tiny.call(COMPLETIONS, prompt=prompt, **GREEDY)
    assert (text_of(found), found["usage"]["total_tokens"]) == (
        plain["choices"][0]["text"],
        plain["usage"]["total_tokens"],
    )


def test_completions_take_texts_and_tokens_and_have_16_tokens_by_default(tiny):
    found = tiny.call(COMPLETIONS, prompt=["ab", [token("a"), token("b")], "xyz"], temperature=0)
    texts = [choice["text"] for choice in found["choices"]]
    assert (found["object"], list(map(len, texts)), texts[0]) == ("text_completion", [16] * 3, texts[1])
    events = tiny.call(COMPLETIONS, prompt="ab", temperature=0, stream=True)
    assert "".join(event["choices"][0]["text"] for event in events) == texts[0]


@pytest.mark.slow
def test_a_schema_or_json_object_constrains_the_response(tiny):
    schema = {"type": "object", "properties": {"ok": {"type": "boolean"}}, "required": ["ok"]}
    closes = {"logit_bias": {str(token("}")): 100, str(token("{")): 100, str(END): 100}, "temperature": 0}
    wanted = {"type": "json_schema", "json_schema": {"name": "x", "schema": schema}}
    assert json.loads(text_of(tiny.call(CHAT, messages=HI, response_format=wanted, **closes))).keys() == {"ok"}
    assert json.loads(text_of(tiny.call(CHAT, messages=HI, response_format={"type": "json_object"}, **closes))) == {}


def formatted(schema):
    return {"type": "json_schema", "json_schema": {"name": "x", "strict": True, "schema": schema}}


@pytest.mark.parametrize("pattern", [r"^\d{3}-\d{4}$", r"^(?<a>[A-Z]\s|\.)\w{2,5}?$", r'^.\\[^a-z]"$', r"^a\d|^b\d"])
def test_a_finished_response_matches_its_pattern(tiny, pattern):
    schema = {"properties": {"a": {"$ref": "#/$defs/a"}}, "required": ["a"], "$defs": {"a": {"pattern": pattern}}}
    eager = {str(token('"')): 100, str(token("}")): 50, str(token("{")): 50}  # it ends the string as soon as it may
    found = tiny.call(CHAT, messages=HI, response_format=formatted(schema), logit_bias=eager, temperature=0)
    assert re.search(pattern.replace("?<", "?P<"), json.loads(text_of(found))["a"])
    assert not tiny.note


def test_a_keyword_that_is_not_enforced_gets_a_note_on_each_route(tiny):
    asked = {"response_format": formatted({"type": "array", "uniqueItems": True}), "max_tokens": 2}
    first, *_ = tiny.call(CHAT, messages=HI, stream=True, **asked)
    assert "uniqueItems" in first["note"]
    assert tiny.note == first["note"] == tiny(["hi"], params=asked)[0]["note"]
    for step in (None, "open"):
        handler = partial(_predict_in_steps, tiny.child.model(), Options(asked))
        call = (calls := Calls()).open(0, handler, {"kind": "json", "step": step}, b'["hi"]')
        while call.ending is None:
            calls.advance([call])
        assert call.ending.note == first["note"]


@pytest.mark.parametrize(
    ("fields", "told"),
    [
        ({"messages": []}, "length >= 1"),
        ({"messages": [{"role": "user"}]}, "has no content"),
        ({"messages": [{"role": "user", "content": [{"type": "image_url", "image_url": {"url": "x"}}]}]}, "image_url"),
        ({"tools": [WEATHER]}, "template has no tools"),
        ({"tool_choice": "required"}, "not in tools"),
        ({"logprobs": True}, "logprobs is not supported"),
        ({"n": 2, "stream": True}, "a stream has one choice"),
        ({"max_tokens": 0}, "max_tokens"),
        ({"temperature": "hot"}, "temperature"),
        ({"reasoning_effort": "low"}, "no reasoning_effort"),
        ({"response_format": {"type": "json_schema", "json_schema": {"schema": {"type": "x"}}}}, "unrecognized type"),
        *(({"prompt": prompt}, "a prompt must be") for prompt in ("", [], ["a", 1])),
        ({"prompt": [9999]}, "invalid tokens"),
        *(({"prompt": "a", name: one}, name) for name, one in {"echo": True, "suffix": "b", "logprobs": 0}.items()),
    ],
)
def test_what_is_invalid_or_not_implemented_is_refused(tiny, fields, told):
    endpoint, body = (COMPLETIONS, fields) if "prompt" in fields else (CHAT, {"messages": HI} | fields)
    assert told in str(refusal(tiny, endpoint, **body))


def test_no_unknown_field_reaches_the_engine():
    harmful = {"id_slot": 0, "n_keep": 1, "image_data": [{"data": "x"}], "response_fields": ["prompt"]}
    message = {"role": "user", "content": [{"type": "text", "text": "hi", "image_url": {"url": "x"}}], "file": "x"}
    _, (body,), _ = requests.chat(Call({"messages": [message], "top_p": 0.5, **harmful}), Header({}))
    assert json.loads(msgspec.json.encode(body)) == {
        "messages": HI,
        "top_p": 0.5,
        "chat_template_kwargs": {},
    }


@pytest.mark.slow
def test_a_template_with_tools_gets_them_and_calls_come_back(tmp_path, monkeypatch):
    monkeypatch.setattr(os, "environ", dict(os.environ))
    model = served(tmp_path, template=TOOL_TEMPLATE, context=1024, parts=2)
    eager = {str(CALL): 80, str(END): 100}
    asked = {"messages": HI, "tools": [WEATHER], "temperature": 0, "logit_bias": eager}
    (choice,) = model.call(CHAT, tool_choice={"type": "function", "function": {"name": "weather"}}, **asked)["choices"]
    (call,) = choice["message"]["tool_calls"]
    assert (choice["finish_reason"], call["function"]["name"]) == ("tool_calls", "weather")
    assert json.loads(call["function"]["arguments"]) == {"city": "Oslo"}
    asked |= {"logit_bias": {str(CALL): 100}, "max_tokens": 3}
    for parallel, count in ((True, 3), (False, 1)):
        (several,) = model.call(CHAT, parallel_tool_calls=parallel, **asked)["choices"]
        assert len(several["message"]["tool_calls"]) == count
    later = [*HI, choice["message"], {"role": "tool", "tool_call_id": call["id"], "content": "rain"}]
    assert model.call(CHAT, messages=later, tools=[WEATHER], **GREEDY)["usage"]["prompt_tokens"] > 200


def test_a_template_that_only_looks_for_tools_in_a_message_has_none(tmp_path, monkeypatch):
    monkeypatch.setattr(os, "environ", dict(os.environ))
    model = served(tmp_path, template="{% for m in messages %}{{ m.content }}{{ m['tools'] }}{{ m.tools }}{% endfor %}")
    assert refusal(model, CHAT, messages=HI, tools=[WEATHER]).param == "tools"


def test_a_model_without_a_template_only_completes(tmp_path, monkeypatch):
    monkeypatch.setattr(os, "environ", dict(os.environ))
    model = served(tmp_path, template="")
    assert model.signature.endpoints == (COMPLETIONS,)
    text, chat = model(["ab", {"messages": HI}], params=GREEDY)
    assert text["text"] == model.call(COMPLETIONS, prompt="ab", **GREEDY)["choices"][0]["text"]
    assert "no chat template" in chat


def test_the_engines_socket_has_no_name_left(tiny):
    paths = [line.split()[-1] for line in Path("/proc/net/unix").read_text().splitlines() if "engine.sock" in line]
    assert paths
    assert not any(map(os.path.lexists, paths))


def test_requests_beyond_the_slots_get_the_responses_that_they_get_alone(tiny):
    calls, handler = Calls(), tiny.handler(COMPLETIONS)
    bodies = [{"prompt": letter * 40, **GREEDY} for letter in "abcdef"]
    cancelled, *opened = (calls.open(at, handler, body) for at, body in enumerate([{"prompt": "z"}, *bodies]))
    calls.advance([cancelled], 0.0, 1e-9)
    calls.close(0)
    while any(call.ending is None for call in opened):
        calls.advance([call for call in opened if call.ending is None])
    alone = [tiny.call(COMPLETIONS, **body)["choices"] for body in bodies]
    assert [json.loads(bytes(call.ending.json))["choices"] for call in opened] == alone


# -- slots -----------------------------------------------------------------------------------------


class Held:
    """Work that runs until it is released."""

    def __init__(self, slots, is_live):
        self.began, self.released = threading.Event(), threading.Event()
        self.work = Work(lambda slot: self.began.set() or self.released.wait(30), is_live)
        slots.add(self.work)


def test_live_requests_go_first_and_jobs_leave_them_a_slot():
    slots = Slots(2)
    job, second_job, live, withdrawn, last = (Held(slots, is_live) for is_live in (False, False, True, True, True))
    assert job.began.wait(30)
    assert live.began.wait(30)
    slots.withdraw(withdrawn.work)
    job.released.set()
    assert last.began.wait(30)
    assert not second_job.began.is_set()
    live.released.set()
    assert second_job.began.wait(30)
    assert not withdrawn.began.is_set()
    second_job.released.set()
    last.released.set()


@pytest.mark.parametrize("ending", [{}, {"stop": "a", "logit_bias": {str(token("a")): 100}}], ids=["length", "stop"])
def test_conversations_with_one_system_prompt_keep_their_slots(tiny, ending):
    before = {f"{topic}{len(ending)}": 0 for topic in "ab"}
    for turn in (1, 2, 3):
        for topic in sorted(before, reverse=turn == 2):
            usage = tiny.call(CHAT, messages=conversation(topic, turn), **GREEDY, **ending)["usage"]
            assert usage["prompt_tokens_details"]["cached_tokens"] >= before[topic]
            before[topic] = usage["prompt_tokens"]


def slot_for(slots, messages, **more):
    given = queue.SimpleQueue()
    slots.add(work := Work(given.put, True, prefixes_of({"messages": messages}), **more))
    number = given.get(timeout=30)
    slots.withdraw(work)
    return number


def test_counting_and_jobs_replace_each_others_prompts():
    slots = Slots(4)
    assert [slot_for(slots, conversation(topic, 1)) for topic in "ab"] == [0, 1]
    assert {slot_for(slots, conversation(topic, 1), may_continue=False) for topic in range(9)} == {2}
    assert [slot_for(slots, conversation(topic, 2)) for topic in "ba"] == [1, 0]


def test_a_first_turn_takes_an_old_slot_with_its_system_prompt():
    slots = Slots(4)
    taken = [slot_for(slots, conversation(topic, 1, system)) for topic, system in enumerate("xyxyyy")]
    assert taken == [0, 1, 2, 3, 1, 0]


def test_the_queue_is_bounded():
    slots = Slots(1)
    running, *waiting = (Held(slots, True) for _ in range(1 + WAITING_MAX))
    with pytest.raises(ApiError, match="try again later") as raised:
        Held(slots, True)
    assert raised.value.http_status == 429
    for one in waiting:
        slots.withdraw(one.work)
    running.released.set()


# -- rows ------------------------------------------------------------------------------------------


def test_the_rows_of_a_job_are_prompts_or_messages(tiny):
    text = text_of(tiny.call(CHAT, messages=HI, **GREEDY))
    output = {"text": text, "finish_reason": "length", "prompt_tokens": HI_TOKENS, "completion_tokens": 12}
    rows = ["hi", {"prompt": "hi", "id": 1}, {"messages": HI}, HI, {"question": "hi"}]
    assert tiny("\n".join(map(json.dumps, rows)), "jsonl", params=GREEDY) == [output] * 5
    assert tiny("id,prompt\n1,hi\n2,hi\n", "csv", params=GREEDY, keep=("id", "prompt")) == [output] * 2
    assert tiny('id,messages\n1,"{}"\n'.format(json.dumps(HI).replace('"', '""')), "csv", params=GREEDY) == [output]
    assert tiny("a,b\nx,hi\n", "csv", params=GREEDY, column="b") == [output]
    assert tiny('{"a": "x", "b": "hi"}\n' * 2, "jsonl", params=GREEDY, column="b") == [output] * 2
    short, number = tiny("prompt,max_tokens\nhi,3\n007,\n", "csv", params=GREEDY)
    assert (short["text"], number["prompt_tokens"]) == (text[:3], HI_TOKENS + 1)
    assert tiny("prompt\n1.50\n", "csv", params=GREEDY)[0]["prompt_tokens"] == HI_TOKENS + 2
    assert tiny(["hi"], params=GREEDY | {"system": "s"})[0]["prompt_tokens"] == HI_TOKENS + len("^system\ns$\n")


def test_a_field_that_rows_do_not_take_gets_a_note(tiny):
    tiny([{"prompt": "hi", "guided_choice": ["a"], "top_k": 1, "n": 1, "id": 3, "seed": 1}], params=GREEDY)
    assert tiny.note.startswith("ignored the field guided_choice, top_k:")
    tiny([{"regex": "hi", "seed": 1}], params=GREEDY)
    assert not tiny.note
    tiny("prompt,max_tokens\nhi,3\n", "csv", params=GREEDY)  # it needs no `messages` too
    assert not tiny.note


def test_a_bad_row_fails_alone(tiny):
    *errors, good = tiny(["a" * 300, 5, {"a": "x", "b": "y"}, HI[0], "hi"], params=GREEDY)
    assert good["completion_tokens"] == 12
    for error, told in zip(errors, ("maximum context", "has no prompt", "--column", "single message"), strict=True):
        assert told in error


def test_an_earlier_releases_gateway_gets_the_same_outputs(tiny):
    assert Process(tiny.child.model())({"prompt": "hi", **GREEDY}) == [tiny(["hi"], params=GREEDY)]
