"""Waiting for work that others share."""

import asyncio
import gc

import pytest

from idunno.base.tasks import abandon, outcome_of


async def test_a_cancelled_caller_leaves_the_work_to_the_others():
    shared = asyncio.get_running_loop().create_future()
    first, second = (asyncio.create_task(outcome_of(shared)) for _ in range(2))
    await asyncio.sleep(0)
    await abandon(first)
    shared.set_exception(KeyError())
    for caller in (second, outcome_of(shared)):
        with pytest.raises(KeyError):
            await caller


async def test_an_error_after_the_last_caller_has_left_is_not_logged():
    loop, logged = asyncio.get_running_loop(), []
    loop.set_exception_handler(lambda _, context: logged.append(context))
    shared = loop.create_future()
    caller = asyncio.create_task(outcome_of(shared))
    await asyncio.sleep(0)
    await abandon(caller)
    shared.set_exception(KeyError())
    await asyncio.sleep(0)
    del shared, caller
    gc.collect()
    assert logged == []
