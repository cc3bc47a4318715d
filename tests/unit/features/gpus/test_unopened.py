"""The warning about a container that has not opened its GPUs."""

from queue import SimpleQueue
from unittest.mock import AsyncMock, Mock

from idunno.base.errors import DeadlineExceeded
from idunno.features.gpus.client import warn_of_unopened_gpus
from idunno.runtimes.web.container.gpu_watch import watch_gpus


def test_a_silent_supervisor_does_not_end_the_warning():
    container, reports = Mock(), SimpleQueue()
    container.wait.return_value, container.ignores_its_gpus.side_effect = None, [True, None, True, False]
    watch_gpus(container, reports.put)
    assert [reports.get(timeout=60), reports.get(timeout=60)] == [True, False]
    assert container.ignores_its_gpus.call_count == 4


async def test_a_command_that_has_done_its_work_does_not_fail_for_the_warning():
    client, warn = Mock(_call=AsyncMock(side_effect=DeadlineExceeded("no answer"))), Mock()
    await warn_of_unopened_gpus(client, Mock(gpus=1), warn)
    warn.assert_not_called()
