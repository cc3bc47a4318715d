"""Agents' requests on the real engine, with templates that have the rules of published ones."""

from __future__ import annotations

import os

import pytest

from idunno.models.kinds.repositories import Choices
from idunno.models.openai import CHAT
from idunno.runtimes.common.conversations import NO_IMAGE, NO_RESULT
from tests.support.gguf import TOOL_TEMPLATE
from tests.unit.plugins.runtimes.gguf_models import WEATHER, refusal, served
from tests.unit.runtimes.conversations import HI, IMAGE, IN_TURN, MORE, PARALLEL, calls, result, says

# The variable `rules` turns them on. They refuse without a reason, so no repair can rely on one.
RULES = """
{%- macro need(rule, is_kept) %}
  {%- if rule in rules | default("") and not is_kept %}{{ raise_exception("no") }}{% endif %}
{%- endmacro %}
{{- need("qwen", reasoning_effort | default("low") in ["low", "medium", "xhigh"]) }}
{{- need("mistral", reasoning_effort | default("none") in ["none", "high"]) }}
{{- need("never", false) }}
{%- set turn = namespace(last="assistant") %}
{%- for m in messages %}
  {{- need("qwen", m.role != "system" or loop.first) }}
  {{- need("llama", (m.tool_calls or []) | length < 2) }}
  {{- need("old", m.role != "tool" or m.name) }}
  {{- need("old", not m.reasoning_content and not (m.content and m.tool_calls)) }}
  {{- need("nemo", m.role != "tool" or m.tool_call_id | length == 9) }}
  {{- need("mistral", m.role != "assistant" or m.content or m.tool_calls) }}
  {%- if m.role in ["user", "assistant"] and not m.tool_calls %}
    {{- need("mistral", m.role != turn.last) }}
    {%- set turn.last = m.role %}
  {%- endif %}
{%- endfor %}"""


def with_template(folder, template):
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(os, "environ", dict(os.environ))
        return served(folder, Choices(options={"slots": "1"}), template=template, context=1024)


@pytest.fixture(scope="module")
def strict(tmp_path_factory):
    return with_template(tmp_path_factory.mktemp("strict"), RULES + "{{ reasoning_effort }}" + TOOL_TEMPLATE)


def request(messages, **variables):
    return {"messages": messages, "tools": [WEATHER], "max_tokens": 1, "chat_template_kwargs": variables}


def assert_repaired(model, sent, meant):
    """Two prompts are equal if the second finds all but its last token in the cache."""
    first = model.call(CHAT, **meant)["usage"]
    assert not model.note
    events = model.call(CHAT, **sent, stream=True, stream_options={"include_usage": True})
    usage = events[-1]["usage"]
    assert first["prompt_tokens"] == usage["prompt_tokens"] == usage["prompt_tokens_details"]["cached_tokens"] + 1
    assert events[0]["note"] == model.note != ""


@pytest.mark.parametrize(
    ("rules", "sent", "meant"),
    [
        ("", [HI, calls("a", '{"c'), result("a")], [HI, calls("a", r'{"invalid_arguments":"{\"c"}'), result("a")]),
        ("", [HI, calls("a", ""), result("a")], IN_TURN[:3]),
        ("", [HI, calls("a"), result("a", IMAGE)], [HI, calls("a"), result("a", NO_IMAGE)]),
        ("mistral", [*IN_TURN[:3], says("user", IMAGE)], [HI, calls("a"), result("a", f"rain\n\n{NO_IMAGE}")]),
        ("mistral", [HI, calls("a"), MORE], [HI, calls("a"), result("a", f"{NO_RESULT}\n\nmore")]),
        ("mistral", [HI, says("assistant", ""), MORE], [says("user", "hi\n\nmore")]),
        ("mistral", [says("assistant", "Yes?"), HI], [says("user", ""), says("assistant", "Yes?"), HI]),
        ("qwen", [HI, says("developer", "more")], [HI, MORE]),
        ("qwen", [says("system", "a"), says("developer", "b"), HI], [says("system", "a\n\nb"), HI]),
        ("old", [HI, calls("a") | {"content": "So.", "reasoning_content": "hm"}, result("a")], IN_TURN[:3]),
        ("llama", PARALLEL, IN_TURN),
        ("llama mistral nemo", [*PARALLEL, MORE], [*IN_TURN[:2], result("a", "rain\n\nmore"), *IN_TURN[3:]]),
    ],
)
@pytest.mark.sampled
def test_a_refused_conversation_is_rewritten(strict, rules, sent, meant):
    assert_repaired(strict, request(sent, rules=rules), request(meant))


@pytest.mark.parametrize(
    ("rules", "asked", "used"),
    [("qwen", "high", "xhigh"), ("qwen", "minimal", "low"), ("qwen", "none", ""), ("mistral", "low", "high")],
)
def test_a_refused_effort_becomes_the_nearest(strict, rules, asked, used):
    assert_repaired(strict, request([HI], rules=rules, reasoning_effort=asked), request([HI], reasoning_effort=used))


def test_what_a_template_takes_is_not_changed(strict):
    strict.call(CHAT, **request([*PARALLEL, MORE, says("system", "late")], reasoning_effort="high"))
    assert not strict.note


@pytest.mark.parametrize(("rules", "effort"), [("never", "high"), ("qwen", "hihg")])
def test_a_lasting_refusal_has_its_reason_and_no_trace(strict, rules, effort):
    error = refusal(strict, CHAT, **request(PARALLEL, rules=rules, reasoning_effort=effort))
    assert str(error).partition(": ")[2] == "no"


def test_a_template_that_reads_one_call_of_a_turn_gets_them_all(tmp_path):
    first_only = "{% if m.tool_calls %}{% set c = m.tool_calls[0] %}"
    template = TOOL_TEMPLATE.replace("{% for c in m.tool_calls or [] %}", first_only)
    model = with_template(tmp_path, template.replace("</tool_call>{% endfor %}", "</tool_call>{% endif %}"))
    assert_repaired(model, request(PARALLEL), request(IN_TURN))


def test_a_template_that_the_engine_cannot_run_on_a_result_is_reported_at_deploy(tmp_path, strict):
    macro = "{% macro show(text, unused) %}{{ text }}{% endmacro %}"
    use = "{% for m in messages %}{% if m.role == 'tool' %}{{ show(m.content) }}{% endif %}{% endfor %}"
    model = with_template(tmp_path, macro + use + TOOL_TEMPLATE)
    (warning,) = model.signature.warnings
    assert "'show'" in warning
    assert model.call(CHAT, **request([HI]))["choices"]
    assert not strict.signature.warnings
