"""Asking many nodes at once."""

import asyncio

import pytest

from idunno.base.errors import Unavailable
from idunno.wire.fan_out import ask_all


@pytest.mark.virtual_time
@pytest.mark.parametrize(("at_once", "seconds"), [(None, 3), (1, 6)])
async def test_responses_and_errors_are_apart_and_in_the_order_of_the_nodes(at_once, seconds):
    down, delays_s = Unavailable("down"), {"a": 3, "b": 2, "c": 1}

    async def ask(node):
        await asyncio.sleep(delays_s[node])
        if node == "b":
            raise down
        return node.upper()

    began_s = asyncio.get_running_loop().time()
    responses, errors = await ask_all("abca", ask, at_once=at_once)
    assert (list(responses.items()), errors) == ([("a", "A"), ("c", "C")], {"b": down})
    assert asyncio.get_running_loop().time() - began_s == pytest.approx(seconds)


async def test_a_bug_is_not_taken_for_a_silent_node():
    async def ask(node):
        raise KeyError(node)

    with pytest.raises(KeyError):
        await ask_all(["a"], ask)
