"""What the agent makes of a process's channel."""

import asyncio

import pytest

from idunno.worker.child.online import OnlineRequests
from idunno.worker.hosting.channels import ProcessChannel, ProcessChannels

pytestmark = pytest.mark.virtual_time


@pytest.fixture
def channels():
    made = ProcessChannels()
    yield made
    for channel in made:
        channel.close()


def caller(channels, name, *targets):
    channel = ProcessChannel()
    for target in targets:
        channel.add_link(name, target)
    channel.inherited()
    channels.started(channel)
    channels.opened(channel, None)
    return channel


async def test_a_wake_pauses_all_callers_along_a_chain_of_links(channels):
    callers = [caller(channels, "page", "api"), caller(channels, "api", "page", "db"), caller(channels, "other", "x")]
    with channels.waking("db"):
        assert [one.activity.awaits_link for one in callers] == [True, True, False]
    assert not any(one.activity.awaits_link for one in callers)


async def test_wakes_pause_the_clock_of_a_call_and_do_not_reset_it(channels):
    channel, now_s = caller(channels, "page", "db"), asyncio.get_running_loop().time
    online = OnlineRequests(channel, channels)
    with channels.waking("db"):
        await asyncio.sleep(7)
        channel.activity.begin(now_s())
        await asyncio.sleep(7)
    for _ in range(3):
        await asyncio.sleep(1)
        with channels.waking("db"):
            await asyncio.sleep(100)
            waited_s = now_s() - online.waiting_since_s(is_idle=True)
    assert waited_s == pytest.approx(3, abs=0.1)


async def test_a_web_app_that_reports_a_hang_is_not_excused_by_a_wake(channels):
    channel, now_s = caller(channels, "page", "db"), asyncio.get_running_loop().time
    with channels.waking("db"):
        await asyncio.sleep(100)
        channel.activity.on_web_tick(now_s() - 60, 0.1, now_s())
        assert now_s() - OnlineRequests(channel, channels).waiting_since_s(is_idle=True) >= 60
