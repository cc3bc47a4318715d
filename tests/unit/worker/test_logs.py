# The logs of the nodes hold no user's data.
from __future__ import annotations

import pytest

from idunno.base.errors import InvalidArgument
from tests.support.worker import until
from tests.unit.worker.support import Processes, world


@pytest.mark.real_time
async def test_the_log_names_a_failed_attempt_without_the_data_of_its_job(tmp_path, caplog) -> None:
    processes = Processes()
    async with world(tmp_path, processes) as w:
        processes.count_error = InvalidArgument("the first line, 'Ada Lovelace', may be a text")
        w.scheduler.lend(w.lease(-1))
        await until(lambda: len(w.scheduler.failed) == 1)
    assert "Ada" in w.scheduler.failed[0].error
    (record,) = [record for record in caplog.records if record.msg == "attempt failed"]
    assert (record.job, record.error) == ("job", "invalid-argument: see the job's results")
