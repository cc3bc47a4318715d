"""A worker that fails at any step of a Delta commit leaves the old table or the new one."""

from __future__ import annotations

import itertools
import tempfile
from contextlib import suppress

import pyarrow as pa
import pytest
from deltalake import DeltaTable, write_deltalake
from obstore.store import LocalStore

from idunno.base.errors import Conflict
from tests.cluster.datasets.delta_tables import query
from tests.cluster.harness import until
from tests.connectors.s3.lakes import Lake, running
from tests.connectors.s3.proxy import Hold
from tests.support.seeds import cases

pytestmark = pytest.mark.cluster

STEPS = {
    "part": r"(PUT |Publish\().*\.run-",
    "footer": r"(GET |Fetch\().*\.run-",
    "entry": r"(PUT |Publish\().*_delta_log.*json",
    "checkpoint": r"(PUT |Publish\().*checkpoint",
    "manifest": r"(PUT |Publish\().*_manifest",
    "success": r"(PUT |Publish\().*_SUCCESS",
}
STORIES = list(itertools.product(("s3", "folder"), STEPS, ("killed", "frozen")))
USUAL = [("s3", "entry", "frozen"), ("folder", "manifest", "killed")]


@pytest.fixture(scope="module")
def cluster(s3_server, tmp_path_factory):
    with running(3, s3_server, tmp_path_factory.mktemp("lakes")) as started:
        yield started


def overwrite(lake, folder, x):
    write_deltalake(folder, pa.table({"x": [x, x], "k": ["a b", "c/d"]}), mode="overwrite", partition_by="k")
    for path in filter(lambda path: path.is_file(), folder.rglob("*")):
        lake.store.put(f"in/{path.relative_to(folder)}", path)


def history(lake):
    """The scores in each version of the output, without repetitions."""
    with tempfile.TemporaryDirectory() as folder:
        for name, content in lake.contents("out/").items():
            LocalStore(folder).put(name, content)
        versions = range(DeltaTable(folder).version() + 1)
        return [key for key, _ in itertools.groupby(query(folder, version=at)["y"].to_pylist() for at in versions)]


def stop_at(cluster, lake, client, step):
    """Start a run, and hold the step's request. The plan writes a manifest too."""
    cluster.proxy.hold = hold = Hold(STEPS["entry" if step == "manifest" else step])
    job = lake.start(client, format="delta").id
    until(lambda: hold.sender, f"the step {step}", timeout_s=60)
    if step == "manifest":
        earlier, hold = hold, Hold(STEPS[step])
        cluster.proxy.hold = hold
        earlier.released.set()
        until(lambda: hold.sender, "the last manifest", timeout_s=60)
    return job, hold


@pytest.mark.parametrize(("kind", "step", "how"), cases(USUAL, [story for story in STORIES if story not in USUAL]))
def test_readers_see_only_whole_runs(cluster, tmp_path, kind, step, how):
    """A killed worker's run goes on. A frozen one's is cancelled, and it wakes after the next."""
    lake = Lake(cluster, kind)
    with cluster.connect() as client:
        overwrite(lake, tmp_path, 1)
        lake.run(client, format="delta")
        for version in range(1, 10) if step == "checkpoint" else ():
            lake.store.put(f"out/_delta_log/{version:020}.json", b'{"commitInfo": {}}')
        overwrite(lake, tmp_path, 2)
        job, hold = stop_at(cluster, lake, client, step)
    try:
        cluster.kill(hold.sender) if how == "killed" else cluster.freeze(cluster.pid(hold.sender))
        assert history(lake) in ([[2, 2]], [[2, 2], [4, 4]])
        with cluster.connect(min(set(cluster.names()) - {hold.sender})) as client:
            if how == "killed":
                assert client.wait(job).state == "success"
                assert history(lake) == [[2, 2], [4, 4]]
            else:
                with suppress(Conflict):  # another worker has finished it
                    client.cancel(job)
            overwrite(lake, tmp_path, 3)
            lake.run(client, format="delta")
    finally:
        cluster.heal()
    assert hold.answered.wait(30)
    assert history(lake) in ([[2, 2], [6, 6]], [[2, 2], [4, 4], [6, 6]])
    with cluster.connect() as client:
        assert not lake.run(client, format="delta").scored
