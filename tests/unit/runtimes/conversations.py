"""Chat messages with tool calls and their results."""

from __future__ import annotations

IMAGE = [{"type": "image_url", "image_url": {"url": "data:image/png;base64,AA=="}}]


def says(role, content):
    return {"role": role, "content": content}


def calls(ids, arguments="{}"):
    function = {"name": "weather", "arguments": arguments}
    return says("assistant", "") | {
        "tool_calls": [{"id": one, "type": "function", "function": function} for one in ids]
    }


def result(call_id, content="rain"):
    return says("tool", content) | {"tool_call_id": call_id}


HI, MORE = says("user", "hi"), says("user", "more")
PARALLEL = [HI, calls("ab"), result("b", "sun"), result("a")]
IN_TURN = [HI, calls("a"), result("a"), calls("b"), result("b", "sun")]
