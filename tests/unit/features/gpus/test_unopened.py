"""The warning about a container that has not opened its GPUs."""

from queue import SimpleQueue
from unittest.mock import Mock

from idunno.runtimes.web.container.gpu_watch import watch_gpus


def test_a_silent_supervisor_does_not_end_the_warning():
    container, reports = Mock(), SimpleQueue()
    container.wait.return_value, container.ignores_its_gpus.side_effect = None, [True, None, True, False]
    watch_gpus(container, reports.put)
    assert [reports.get(timeout=60), reports.get(timeout=60)] == [True, False]
    assert container.ignores_its_gpus.call_count == 4
