"""The tree kernel after each way to install idunno with pip, outside the checkout. It needs a
package index, and installs the last commit."""

import json
import os
import shutil
import subprocess
import sys

import pytest

from tests.cluster.harness import TOP
from tests.connectors.servers import program
from tests.deploy.programs import run

INSTALL_S = 900


@pytest.fixture
def checkout(tmp_path):
    run("git", "clone", "--quiet", TOP, tmp_path / "checkout")
    return tmp_path / "checkout"


@pytest.fixture
def python(tmp_path):
    run(sys.executable, "-m", "venv", "--without-pip", tmp_path / "venv")
    return tmp_path / "venv/bin/python"


def install(python, *source, **variables):
    pip = [sys.executable, "-m", "pip", "--python", python, "install", "--no-deps", "--no-compile", "--no-cache-dir"]
    run(*pip, *source, env=os.environ | variables, timeout_s=INSTALL_S)


def report(python):
    return json.loads(run(python, "-I", "-m", "idunno.runtimes.trees.library"))


def built(checkout, kind):
    run(sys.executable, "-m", "hatchling", "build", "--target", kind, cwd=checkout, timeout_s=INSTALL_S)
    return list((checkout / "dist").iterdir())


SOURCES = {
    "wheel": lambda checkout: built(checkout, "wheel"),
    "source archive": lambda checkout: built(checkout, "sdist"),
    "git URL": lambda checkout: [f"git+{checkout.as_uri()}"],
    "editable": lambda checkout: ["--editable", checkout],
}


@pytest.mark.parametrize("source", SOURCES)
def test_an_install_has_the_kernel(checkout, python, source):
    install(python, *SOURCES[source](checkout))
    assert report(python)["variant"]


def test_clang_builds_the_kernel(checkout, python):
    install(python, checkout, CC=str(program("clang")), CFLAGS="-ffast-math -march=native")
    assert report(python)["variant"]


@pytest.mark.parametrize("editable", [[], ["--editable"]])
@pytest.mark.parametrize("variables", [{"PATH": "/nowhere"}, {"CC": shutil.which("false")}])
def test_without_a_working_compiler_the_kernel_is_added_later(checkout, python, editable, variables):
    install(python, *editable, checkout, **variables)
    command = report(python)["next"].split("`")[1]
    subprocess.run(command, shell=True, check=True, cwd=checkout, timeout=INSTALL_S)
    assert report(python)["variant"]


def test_the_wheel_of_a_release_is_manylinux_and_never_lacks_the_kernel(checkout, python):
    script = checkout / "scripts/wheel"
    failed = subprocess.run(script, env=os.environ | {"CC": "false"}, capture_output=True, text=True, timeout=INSTALL_S)
    assert failed.returncode == 1
    assert "no tree kernel" in failed.stderr
    assert not (checkout / "dist").exists()

    run(script, timeout_s=INSTALL_S)
    (wheel,) = checkout.glob("dist/*-py3-none-manylinux_2_27_*.whl")
    install(python, wheel, PATH="/nowhere")
    assert report(python)["variant"]
