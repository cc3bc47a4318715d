# Which nodes `idunno up --restart` starts again, and when.
from idunno.node.admin.restarter import Backoff
from idunno.node.directory.holder import PID_FILE, has_died
from idunno.node.directory.identity import DirectoryLock


def test_only_a_node_that_did_not_stop_has_died(tmp_path):
    assert not has_died(tmp_path)
    lock = DirectoryLock(tmp_path)
    lock.take()
    assert not has_died(tmp_path)
    lock.release()
    assert not has_died(tmp_path)
    (tmp_path / PID_FILE).write_text("4711\n")
    assert has_died(tmp_path)


def test_a_node_that_keeps_dying_is_started_ever_more_rarely_and_then_not_until_it_has_run():
    backoff = Backoff()
    assert [second for second in range(900) if backoff.take(second)] == [0, 1, 3, 7, 15, 31, 61, 91, 121, 151]
    backoff.runs(999)
    assert [second for second in range(1000, 1004) if backoff.take(second)] == [1000, 1001, 1003]
