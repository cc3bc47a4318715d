"""A container's volume on the nodes of a user without root."""

import pytest

from tests.cluster.harness import until
from tests.containers.drill.machines import CLUSTER, FILES, HOME, PYTHON, plain_machine
from tests.containers.engine import write_files

START = """#!/bin/sh -e
umask 077
id -u >> data/starts
id -u >> ~/.local/store/starts
touch ~/.local/other
id -u >> /var/new/rows.db || true
echo "$(cat state.json) again" > /tmp/state && mv -f /tmp/state state.json
(while :; do echo >> data/a; echo >> data/z; usleep 2000; done) &
exec httpd -f -p 8080
"""
DOCKERFILE = """FROM busybox
COPY . /real/
RUN ln -s /real /app && chmod 777 /real && mkdir -p /tmp && chmod 777 /tmp
WORKDIR /app
ENV HOME=/home/app
USER {user}
CMD ["sh", "-e", "start"]
"""
MODEL = "open('data/starts', 'a').write('sandbox')\ndef predict(rows: list[str]):\n    return rows\n"
PATHS = ["/app/data", "~/.local/store", "/var/new/rows.db", "state.json"]


class App:
    def __init__(self, machine, engine, nodes):
        self.machine, self._engine = machine, engine
        machine.install_podman()
        machine.idunno("up", "--nodes", nodes)
        machine.idunno("config", "m", *(f"--volume={path}" for path in PATHS))

    def deploy(self, user):
        files = {"start": START, "data/starts": "image\n", "state.json": "image"}
        tag = self._engine.build("with-volume", DOCKERFILE.format(user=user), files)
        self._engine.save(tag, self.machine.files / f"{user}.tar").chmod(0o644)
        self.machine.idunno("deploy", "m", f"image:{FILES}/{user}.tar", "--port", 8080)

    def files(self):
        self.machine.as_user("rm", "-rf", f"{HOME}/saved")
        self.machine.idunno("volume", "get", "m", f"{HOME}/saved")
        top = self.machine.path(f"{HOME}/saved")
        return {str(path.relative_to(top)): path.read_text() for path in top.rglob("*") if path.is_file()}


@pytest.mark.core
def test_a_copy_has_one_moment_of_a_container_that_writes_on(engine, tmp_path):
    with plain_machine(tmp_path) as machine:
        app = App(machine, engine, 1)
        app.deploy(1001)
        files = app.files()
        assert files["data/starts"].split() == ["image", "1001"]
        assert len(files["data/a"]) - len(files["data/z"]) in (0, 1)
        assert len(app.files()["data/a"]) > len(files["data/a"])


def test_restored_and_uploaded_files_keep_their_owners(engine, tmp_path):
    with plain_machine(tmp_path) as machine:
        app = App(machine, engine, 1)
        app.deploy(1001)
        (folder,) = machine.path(CLUSTER).glob("*/volumes/*")
        starts = folder / "files/data/starts"
        other = starts.stat().st_uid + 1  # as of a server that has dropped its privileges
        inside = f"{CLUSTER}/{'/'.join(folder.parts[-3:])}/files/data/other"
        machine.sudo("sh", "-c", f"touch {inside} && chown {other}:{starts.stat().st_gid} {inside}")
        saved = machine.idunno("volume", "get", "m", f"{HOME}/saved")
        for words in (["restore", "m", "--copy", saved["number"]], ["put", "m", f"{HOME}/saved"]):
            machine.idunno("volume", *words, "--yes")
            assert starts.read_text().split() == ["image", "1001", "1001"]
            assert starts.with_name("other").stat().st_uid == other
        until(lambda: not list(folder.glob("replaced-*")), "the removal of the old files")


def test_files_pass_from_the_image_to_another_user_and_to_the_sandbox(engine, tmp_path):
    with plain_machine(tmp_path) as machine:
        app = App(machine, engine, 1)
        app.deploy(1001)
        app.deploy(1002)
        machine.idunno("config", "m", "--unset", "volume./var/new/rows.db")
        write_files(machine.files / "model", {"model.py": MODEL})
        machine.idunno("deploy", "m", f"{FILES}/model", "--no-container")
        files = app.files()
        assert files["data/starts"].split() == ["image", "1001", "1002", "1002", "sandbox"]
        assert files["_root/var/new/rows.db"].split() == ["1001", "1002"]
        assert files["state.json"].split() == ["image", "again", "again", "again"]


def test_a_paused_container_ends_with_its_node_and_its_files_move_and_are_purged(engine, tmp_path):
    with plain_machine(tmp_path) as machine:
        app = App(machine, engine, 2)
        app.deploy(1001)
        (old,) = machine.path(CLUSTER).glob("*/volumes/*")
        (server,) = [one for one in machine.processes() if one.command.startswith("httpd")]
        node = next(
            one for one in machine.processes() if "idunno.node" in one.command and f"/{old.parts[-3]}" in one.command
        )
        machine.sudo("sh", "-c", f"kill -STOP {server.pid}")
        machine.kill(node)
        machine.sudo(
            "flock", "--wait=60", f"{CLUSTER}/{'/'.join(old.parts[-3:])}/lock", "test", "!", "-e", f"/proc/{server.pid}"
        )
        machine.idunno("up")
        machine.idunno("volume", "move", "m", "--yes")
        until(lambda: not old.exists(), "the removal of the old folder")
        starts = app.files()["data/starts"]
        machine.idunno("restart", "m")
        assert app.files()["data/starts"].startswith(f"{starts}1001\n")
        machine.as_user(PYTHON, "-m", "idunno", "down", "--purge", "--yes")
        assert not list(machine.path(CLUSTER).glob("*/volumes"))
