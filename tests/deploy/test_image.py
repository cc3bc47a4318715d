# deploy/Containerfile, built by buildah and run by runc, without a network and with a memory limit.
#
# No registry is asked: the base is Debian 13 with Python 3.14, as python:3.14-slim is, but made by
# debootstrap and with conda-forge's Python. It is kept in .venv-deploy.
from __future__ import annotations

import json
import os
import shutil
import signal
import ssl
import subprocess
from pathlib import Path

import pytest
import yaml

from idunno.node.directory.identity import load_identity
from tests.cluster.harness import TOP, until
from tests.deploy.programs import DEPLOY, need_root, run
from tests.deploy.python import PREFIX, PROGRAM, VERSION, node_python

KEPT = TOP / ".venv-deploy" / "images"
BUILDAH = ["buildah", "--root", KEPT / "root", "--runroot", KEPT / "run"]
BASE, IMAGE = f"localhost/base:{VERSION}", "localhost/idunno"
BUILD_S = 1800
MEMORY_MIB = 1536

TRAIN = """
import json, lightgbm, numpy
rows = numpy.random.default_rng(1).normal(size=(200, 3))
model = lightgbm.train({"verbose": -1}, lightgbm.Dataset(rows, rows @ [1, 2, 3]), 20)
model.save_model("/work/trees.txt")
print(json.dumps([rows[0].tolist(), model.predict(rows[:1])[0]]))
"""
TAKES_MEMORY = """
import os, numpy
kept = []
def predict(batch: numpy.ndarray):
    for _ in range(int(batch[0, 0])):
        kept.append(b"x" * 10**6)
    return [os.getpid()] * len(batch)
"""
HAS_STATE = """
import os
kept = b"x" * 600 * 10**6
def app(environ, start_response):
    start_response("200 OK", [("Content-Type", "application/json")])
    return [str(os.getpid()).encode()]
"""


def buildah(*words, **options):
    return run(*BUILDAH, *words, timeout_s=BUILD_S, **options).strip()


def make_base():
    root = KEPT / "debian"
    if not (root / "etc/os-release").exists() or (root / "debootstrap").exists():
        shutil.rmtree(root, ignore_errors=True)
        packages = "--include=ca-certificates,tzdata,netbase"
        run("debootstrap", "--variant=minbase", packages, "trixie", root, timeout_s=BUILD_S)
    run("cp", "--archive", "--no-target-directory", node_python(), f"{root}{PREFIX}")
    run("chroot", root, PROGRAM, "-m", "venv", "/opt/python")
    variables = ["--env", "PATH=/opt/python/bin:/usr/local/bin:/usr/sbin:/usr/bin"]
    if trusted := ssl.get_default_verify_paths().cafile:  # a proxy may have a certificate of its own
        shutil.copy(trusted, root / "etc/ssl/host.pem")
        variables += ["--env", "PIP_CERT=/etc/ssl/host.pem"]
    container = buildah("from", "scratch")
    buildah("add", container, root, "/")
    buildah("config", *variables, container)
    buildah("commit", "--rm", container, BASE)
    shutil.rmtree(root)


class Container:
    """Each command has namespaces of its own, and shares /data and /work with the others."""

    def __init__(self, folder):
        self.data, self.work, self.log = folder / "data", folder / "work", folder / "log"
        for volume in (self.data, self.work):
            volume.mkdir()
            os.chown(volume, 7400, 7400)
        self.name = buildah("from", "--pull-never", "--memory", f"{MEMORY_MIB}m", IMAGE)
        self.volumes = ["-v", f"{self.data}:/data", "-v", f"{self.work}:/work"]
        self.node = None

    def command(self, *words, **variables):
        isolated = ["--isolation", "oci", "--runtime", "runc", "--network", "none", "--cap-drop", "ALL"]
        named = [f"--env={name}={value}" for name, value in variables.items()]
        return [*map(str, BUILDAH), "run", *isolated, *self.volumes, *named, self.name, "--", *words]

    def idunno(self, *words):
        return run(*self.command("idunno", *words), timeout_s=300)

    def start(self):
        entry = json.loads(buildah("inspect", "--type", "image", IMAGE))["OCIv1"]["config"]["Entrypoint"]
        variables = {"IDUNNO_ADVERTISE": "127.0.0.1:7400", "IDUNNO_HTTP": "0.0.0.0:8000, grpc@0.0.0.0:8001"}
        command = self.command(*entry, **variables, PIP_NO_INDEX=1, PIP_FIND_LINKS="/work/wheels")
        with self.log.open("ab") as log:
            self.node = subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=log, stderr=log)
        until(lambda: self.node.poll() is not None or (self.data / "node/node.sock").exists(), "a node", timeout_s=120)
        assert self.node.poll() is None, self.log.read_text()

    def first_process(self):
        """What a container engine signals: tini, some generations below buildah."""
        below = [self.node.pid]
        for pid in below:
            if Path(f"/proc/{pid}/comm").read_text() == "tini\n":
                return pid
            below += [
                int(one) for file in Path(f"/proc/{pid}/task").glob("*/children") for one in file.read_text().split()
            ]
        raise AssertionError(self.log.read_text())

    def stop(self, how):
        os.kill(self.first_process(), how)
        return self.node.wait(60)


@pytest.fixture(scope="module")
def container(tmp_path_factory):
    need_root("run debootstrap and runc", "buildah", "runc", "debootstrap", "micromamba")
    if BASE not in buildah("images", "--format", "{{.Name}}:{{.Tag}}").split():
        make_base()
    flags = ["--isolation", "chroot", "--layers", "--pull-never", "--from", BASE]
    buildah("build", *flags, "-f", DEPLOY / "Containerfile", "-t", IMAGE, TOP)
    buildah("rmi", "--prune")
    made = Container(tmp_path_factory.mktemp("image"))
    try:
        made.start()
        yield made
    finally:
        if made.node is not None and made.node.poll() is None:
            made.stop(signal.SIGKILL)
        buildah("rm", made.name)


def test_the_real_base_has_the_python_of_the_stand_in():
    assert f"\nFROM docker.io/library/python:{VERSION}-slim AS base\n" in (DEPLOY / "Containerfile").read_text()


def test_the_image_has_the_extras_of_a_node(container):
    run(*container.command("python", "-c", "import confluent_kafka, google.protobuf, h2, obstore, pillow_heif, redis"))


def test_the_image_has_the_pinned_versions_but_imposes_them_on_no_model(container):
    pins = {line.split()[0] for line in (TOP / "constraints.txt").read_text().splitlines()}
    installed = run(*container.command("pip", "freeze", "--exclude", "idunno")).lower().replace("_", "-").split()
    assert installed
    assert set(installed) <= pins
    assert "constraint" not in run(*container.command("pip", "config", "list"))


def test_the_image_has_the_tree_kernel_but_no_compiler(container):
    findings = json.loads(container.idunno("doctor", "--json"))["findings"]
    assert [one["level"] for one in findings if one["check"] == "tree kernel"] == ["ok"]
    assert run(*container.command("sh", "-c", "command -v cc || command -v gcc || echo none")).strip() == "none"


def test_the_health_check_of_the_compose_file_passes_with_the_images_python(container):
    _, python, *check = yaml.safe_load((DEPLOY / "compose.yaml").read_text())["x-node"]["healthcheck"]["test"]
    inside = ["nsenter", f"--target={container.first_process()}", "--mount", "--net", "--root", "--setuid=7400"]
    command = [*inside, f"/opt/python/bin/{python}", *check]
    until(lambda: subprocess.run(command, env={"PATH": os.defpath}, check=False).returncode == 0, "health")


def test_a_lightgbm_model_answers_as_its_library_does(container):
    fetch = ["pip", "download", "--quiet", "--no-cache-dir", "--dest", "/work/wheels", "lightgbm", "pandas"]
    buildah("run", "--isolation", "chroot", *container.volumes, container.name, "--", *fetch)
    install = ["pip", "install", "--no-index", "--find-links", "/work/wheels", "--no-compile", "--target", "/work/lib"]
    run(*container.command(*install, "lightgbm"), timeout_s=300)
    row, expected = json.loads(run(*container.command("python", "-c", TRAIN, PYTHONPATH="/work/lib")))

    container.idunno("deploy", "trees", "/work/trees.txt")
    assert json.loads(container.idunno("predict", "trees", json.dumps(row))) == pytest.approx(expected)
    assert "sandbox" not in container.idunno("status")  # it lists workers without one


def test_the_model_that_grows_is_ended_before_the_container_is_full(container):
    (container.work / "takes.py").write_text(TAKES_MEMORY)
    (project := container.work / "large").mkdir()  # it has state, since a stateless model would give way
    (project / "app.py").write_text(HAS_STATE)
    (project / "model.toml").write_text("processes = 1")
    container.idunno("deploy", "growing", "/work/takes.py")
    container.idunno("deploy", "large", "/work/large", "--web", "app:app", "--route", "/", "--workers", "1")
    large = container.idunno("predict", "large", "[0]")
    container.idunno("predict", "growing", "[0]")
    run("sleep", 11)  # the node forgets growth after 10 s

    # Alone it would be within its limit of 80 %.
    ask = container.command("idunno", "predict", "growing", "[1100]")
    refused = subprocess.run(ask, capture_output=True, text=True, timeout=120, check=False)
    assert f"of its {MEMORY_MIB * 2**20 / 1e6:,.0f} MB of memory left" in refused.stderr
    assert container.idunno("predict", "large", "[0]") == large
    container.idunno("predict", "growing", "[0]")


def test_sigterm_ends_it_cleanly_and_it_comes_back_as_the_same_node(container):
    identity = load_identity(container.data / "node")
    assert container.stop(signal.SIGTERM) == 0
    container.start()
    container.idunno("status")
    assert load_identity(container.data / "node") == identity
