"""The drill of a volume, in a container."""

import pytest

from tests.cluster.volumes.conflicts import Conflicts
from tests.cluster.volumes.drill import Drill
from tests.cluster.volumes.way_back import WayBack

pytestmark = pytest.mark.cluster


@pytest.mark.timeout(900)
def test_no_acknowledged_row_is_lost_and_there_is_one_writer(tmp_path, web):
    Drill(tmp_path, web).run()


def test_an_owner_gets_earlier_files_back(cluster, tmp_path, web):
    owner = WayBack(cluster, tmp_path, web)
    owner.undo_a_migration()
    owner.undo_one_that_the_old_version_cannot_read()
    owner.edit_the_files()
    owner.copy_during_a_request()


def test_an_owner_confirms_a_conflict_and_takes_the_shipped_files(cluster, tmp_path, web):
    Conflicts(cluster, tmp_path / "shop", web).run()
