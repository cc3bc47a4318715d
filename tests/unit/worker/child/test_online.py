"""What the agent makes of a process's channel."""


import pytest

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
