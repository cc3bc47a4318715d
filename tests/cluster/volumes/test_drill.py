"""The drill of a volume, in the sandbox. With IDUNNO_LONG, it also takes its slow steps."""

import os

import pytest

from tests.cluster.volumes.drill import Drill

pytestmark = pytest.mark.cluster


@pytest.mark.timeout(600)
def test_no_acknowledged_row_is_lost_and_there_is_one_writer(tmp_path):
    Drill(tmp_path).run(is_whole=bool(os.environ.get("IDUNNO_LONG")))
