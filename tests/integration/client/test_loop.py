# The loop's thread where threads do not work as elsewhere: at the end of a program, and after a
# fork.
from __future__ import annotations

import asyncio
import gc
import io
import signal
import threading
from typing import Any

import pytest

from idunno.client import sync
from idunno.client.loop import Pool
from tests.support.fake_cluster import FakeCluster, job_info
from tests.support.fake_jobs import part
from tests.support.programs import LIMIT_S, in_child, said_by


@pytest.mark.slow
def test_a_program_ends_that_has_left_results_half_way() -> None:
    program = """
from tests.support.fake_cluster import job_info
from tests.support.fake_jobs import part
fake.world.jobs["j"] = job_info("j", "success", 50, 50)
fake.world.outputs["j"] = [part(fake, i, i, i + 1) for i in range(50)]
rows = cluster.results("j")
print(next(rows)["query"])
"""
    assert said_by(program) == ["0"]


@pytest.mark.slow
def test_a_program_ends_whose_last_object_closes_its_cluster_and_opens_another() -> None:
    program = """
class Store:
    def __init__(self, cluster, connect):
        self.cluster, self.connect = cluster, connect
    def __del__(self):
        self.cluster.close()
        try:
            self.connect()
        except RuntimeError as error:
            print(error)
store = Store(cluster, begin)
"""
    assert said_by(program) == ["the program has ended: use the cluster earlier, or in an `atexit` function"]


TRANSFER = """
import io
def transfer():
    cluster.put(io.BytesIO(bytes(9_000_000)), "a")
    back = io.BytesIO()
    cluster.get("a", back)
    print(len(back.getvalue()))
"""


@pytest.mark.slow
@pytest.mark.parametrize(
    "start",
    ["ThreadPoolExecutor().submit(transfer)", "threading.Thread(target=transfer).start()", "atexit.register(transfer)"],
)
def test_what_works_on_after_the_main_thread_still_has_its_cluster(start: str) -> None:
    assert said_by(TRANSFER + start) == ["9000000"]


def test_work_for_which_there_is_no_thread_is_refused_and_not_done_twice(monkeypatch: pytest.MonkeyPatch) -> None:
    def start(self: threading.Thread) -> None:
        raise RuntimeError("can't start new thread")

    done: list[int] = []
    with monkeypatch.context() as patch:
        patch.setattr(threading.Thread, "start", start)
        with pytest.raises(RuntimeError, match="new thread"):
            Pool().submit(done.append, 1)
    assert done == []


@pytest.mark.filterwarnings("ignore:.*fork.*:DeprecationWarning")
def test_a_forked_child_is_told_that_the_connection_is_not_its_own() -> None:
    with sync._connect(FakeCluster().connect) as cluster:

        def child() -> None:
            with cluster, pytest.raises(RuntimeError, match="before a fork"):  # and leaving it closes nothing
                cluster.ls()

        assert in_child(child) == 0
        assert cluster.ls() == []


def test_who_waits_when_another_thread_closes_the_cluster_hears_of_it() -> None:
    fake, asked, heard = FakeCluster(), threading.Event(), list[str]()

    async def hold(method: str) -> None:
        if method == "file.ls":
            asked.set()
            await asyncio.Event().wait()

    cluster = sync._connect(fake.connect)
    fake.world.hold = hold

    def work() -> None:
        for _ in range(2):  # one is under way, one comes when it is closed
            try:
                cluster.ls()
            except RuntimeError as error:
                heard.append(str(error))

    worker = threading.Thread(target=work, daemon=True)
    worker.start()
    asked.wait()
    cluster.close()
    worker.join(LIMIT_S)
    assert heard == ["this connection is closed: call idunno.connect again"] * 2


@pytest.mark.slow
def test_an_interrupted_put_has_told_the_cluster_so_before_the_program_goes_on() -> None:
    fake, interrupted, ended = FakeCluster(), list[str](), list[str]()
    main = threading.main_thread().ident
    assert main is not None

    async def hold(method: str) -> None:
        if method == "block.write":
            if not interrupted:  # there are several at once
                interrupted.append(method)
                signal.pthread_kill(main, signal.SIGINT)
            await asyncio.Event().wait()
        if method == "file.abort":
            await asyncio.sleep(0.01)
            ended.append(method)

    with sync._connect(fake.connect) as cluster:
        fake.world.hold = hold
        with pytest.raises(KeyboardInterrupt):
            cluster.put(io.BytesIO(bytes(30_000_000)), "a")
        assert ended == ["file.abort"]


@pytest.mark.filterwarnings("error::pytest.PytestUnraisableExceptionWarning")
def test_results_left_half_way_may_be_garbage_in_the_loops_own_thread() -> None:
    with sync._connect(_with_results().connect) as cluster:
        _leave_results(cluster)
        collected = threading.Event()
        cluster._thread.post(gc.collect)
        cluster._thread.post(collected.set)
        assert collected.wait(LIMIT_S)
        assert cluster.ls() == []


def test_results_left_half_way_may_be_garbage_in_a_thread_that_the_loop_waits_for() -> None:
    """It holds the lock of a log's handler, or one that a `progress` wants."""
    held, wanted, collected = threading.Lock(), threading.Event(), threading.Event()

    def want() -> None:
        wanted.set()
        if held.acquire(timeout=LIMIT_S):
            held.release()

    def collect() -> None:
        with held:
            cluster._thread.post(want)
            wanted.wait()
            gc.collect()
            collected.set()

    with sync._connect(_with_results().connect) as cluster:
        _leave_results(cluster)
        threading.Thread(target=collect, daemon=True).start()
        assert collected.wait(LIMIT_S / 10)
        assert cluster.ls() == []


def test_a_cluster_that_is_closed_while_results_are_left_half_way_says_nothing(
    caplog: pytest.LogCaptureFixture,
) -> None:
    with sync._connect(_with_results().connect) as cluster:
        rows = cluster.results("j")
        next(rows)
    assert caplog.record_tuples == []
    with pytest.raises(RuntimeError, match="this connection is closed"):
        next(rows)


def _with_results() -> FakeCluster:
    fake = FakeCluster()
    fake.world.jobs["j"] = job_info("j", "success", 50, 50)
    fake.world.outputs["j"] = [part(fake, i, i, i + 1) for i in range(50)]
    return fake


def _leave_results(cluster: sync.Cluster) -> None:
    """Half-way, to be found by the next search for garbage."""
    cycle: list[Any] = [cluster.results("j")]
    cycle.append(cycle)
    next(cycle[0])
