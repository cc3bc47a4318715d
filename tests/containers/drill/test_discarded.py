"""A container keeps every row, although its owner has declared no volume."""

import pytest

from tests.cluster.harness import until
from tests.cluster.volumes.forgetful import Forgetful, evict, serving_cluster
from tests.containers.drill.machines import CLUSTER, FILES, HOME, PYTHON, plain_machine
from tests.containers.engine import web_image_with

pytestmark = [pytest.mark.cluster, pytest.mark.timeout(900)]

PAGE = """#!/bin/sh -e
rm -f /app/data/stale /app/data/rows.db-wal
rm -rf /app/data/reset && mkdir /app/data/reset
echo $QUERY_STRING | tee -a /app/data/rows.db > /app/data/reset/new
ln -sf /etc/passwd /app/data/link
printf 'Content-Type: text/plain\\n\\n'
"""
DOCKERFILE = """FROM busybox
COPY --chown=1001 . /app/
RUN chmod +x /app/cgi-bin/add
WORKDIR /app
USER 1001
CMD ["httpd", "-f", "-p", "8080"]
"""


@pytest.mark.parametrize("place", ["sandbox", "container"])
def test_every_end_keeps_the_rows_of_sqlite_chroma_a_pickle_and_uploads(engine, tmp_path, place):
    image = web_image_with("faiss-cpu chromadb duckdb") if place == "container" else ""
    with serving_cluster(1) as cluster:
        app = Forgetful(cluster, tmp_path, image=image, packages=["chromadb"])
        app.deploy()
        app.run_commands()
        app.run_faults()
        app.declare_paths()


def test_an_evicted_container_keeps_its_rows(engine, tmp_path, python314):
    evict(tmp_path, python314)


@pytest.mark.core
def test_a_layer_outlasts_a_kill_and_is_kept_with_its_deletions_without_root(engine, tmp_path):
    def add(row):
        fetch = f"import urllib.request; urllib.request.urlopen('{url}/cgi-bin/add?{row}', timeout=100)"
        machine.as_user(PYTHON, "-c", fetch)

    def files():
        machine.as_user("rm", "-rf", f"{HOME}/saved")
        machine.idunno("volume", "get", "m", f"{HOME}/saved")
        top = next(machine.path(f"{HOME}/saved").rglob("data"))
        return {str(path.relative_to(top)): path.read_text().split() for path in top.rglob("*") if path.is_file()}

    image = {f"data/{name}": "image\n" for name in ("rows.db", "rows.db-wal", "stale", "unchanged", "reset/old")}
    tag = engine.build("forgetful", DOCKERFILE, image | {"cgi-bin/add": PAGE})
    with plain_machine(tmp_path) as machine:
        machine.install_podman()
        machine.idunno("up", "--nodes", 1)
        engine.save(tag, machine.files / "image.tar").chmod(0o644)
        url = machine.idunno("deploy", "m", f"image:{FILES}/image.tar", "--port", 8080)["urls"][0].rstrip("/")
        add("first")
        machine.kill(next(one for one in machine.processes() if f"--dir {CLUSTER}/n1" in one.command))
        until(lambda: not any(f"{CLUSTER}/n1" in one.command for one in machine.processes()), "the end of its children")
        machine.idunno("up")
        assert files() == {"rows.db": ["image", "first"], "reset/new": ["first"]}

        add("second")
        machine.idunno("config", "m", "--volume", "data")
        add("third")
        rows = ["image", "first", "second", "third"]
        assert files() == {"rows.db": rows, "reset/new": ["third"], "unchanged": ["image"]}
        until(lambda: not list(machine.path(CLUSTER).glob("n1/discarded/*/files")), "the removal of the sets")
        machine.idunno("down", "--purge", "--yes")
        assert not machine.path(CLUSTER).exists()
