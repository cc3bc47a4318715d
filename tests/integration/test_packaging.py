"""How the tree kernel is built, packaged and found, in a copy of the project with a tiny kernel.

tests/deploy/test_installs.py installs the whole project with pip.
"""

import ctypes
import os
import platform
import runpy
import shutil
import subprocess
import sys
import tarfile
import zipfile
from pathlib import Path

import pytest
from hatchling import build as backend

from idunno.features.doctor.core.findings import TreeKernel
from idunno.node.directory import examination
from idunno.runtimes.trees import build, library
from tests.needs import needs_compiler

pytestmark = needs_compiler

TOP = Path(__file__).parents[2]
TREES = "idunno/runtimes/trees"
COPIED = (
    *("pyproject.toml", "README.md", "LICENSE", "scripts/build_hook.py", "idunno/base/version.py"),
    *("idunno/__init__.py", "idunno/base/installing/python.py", f"{TREES}/build.py", f"{TREES}/library.py"),
)
KERNEL = """
#include "name.h"
#if defined(__FAST_MATH__) || defined(__AVX__) || defined(FROM_CFLAGS)
#error not the baseline
#endif
const char *variants(void) { return NAME; }
"""
STRAY = "libtrees-0123456789abcdef.so"
WITHOUT_RESULT = {
    "none is installed": {"PATH": ""},
    "it does not exist": {"CC": "no-such-cc"},
    "it fails": {"CC": "false"},
    "it writes nothing": {"CC": "true"},
    "its output does not load": {"CC": "cc -c"},
    "it is not a command": {"CC": "cc '"},
}


@pytest.fixture
def trees(tmp_path, monkeypatch):
    """The kernel's folder in the copy, which is the working directory, and has a stray library."""
    project = tmp_path / "a project"
    for name in COPIED:
        (project / name).parent.mkdir(parents=True, exist_ok=True)
        shutil.copy(TOP / name, project / name)
    folder = project / TREES
    (folder / "kernel.c").write_text(KERNEL)
    (folder / "name.h").write_text('#define NAME "first plain"\n')
    (folder / STRAY).write_text("stray")
    monkeypatch.chdir(project)
    monkeypatch.delenv("CC", raising=False)
    monkeypatch.setattr(build, "FOLDER", folder)
    library.load.cache_clear()
    yield folder
    library.load.cache_clear()


def libraries(names):
    return [name for name in map(str, names) if name.endswith(".so")]


def wheel(make=backend.build_wheel):
    """The tag of a new wheel, and its libraries."""
    name = make("dist")
    with zipfile.ZipFile(f"dist/{name}") as archive:
        return name.removesuffix(".whl").split("-", 2)[2], libraries(archive.namelist())


@pytest.mark.slow
def test_a_wheel_has_the_kernel_of_its_sources_and_fits_every_python(trees):
    tag, included = wheel()
    assert tag.startswith("py3-none-")
    assert tag.endswith(platform.machine())
    assert included == [f"{TREES}/{build.library_path().name}"]
    assert libraries(os.listdir(trees)) == [STRAY]


@pytest.mark.parametrize("compiler", WITHOUT_RESULT)
@pytest.mark.sampled
def test_without_a_working_compiler_the_wheel_is_pure(trees, monkeypatch, capsys, compiler):
    for name, value in WITHOUT_RESULT[compiler].items():
        monkeypatch.setenv(name, value)
    assert wheel() == ("py3-none-any", [])
    assert "without its tree kernel" in capsys.readouterr().err


@pytest.mark.slow
def test_on_a_noexec_mount_a_wheel_gets_the_kernel_and_a_build_in_place_names_the_cause(trees, tmp_path):
    (mount := tmp_path / "tmp").mkdir()

    def on_mount(*command):
        """In a copy of the project, as pip unpacks a source archive into TMPDIR."""
        script = 'mount -t tmpfs -o noexec none "$TMPDIR" && cp -r . "$TMPDIR" && cd "$TMPDIR" && exec "$@"'
        unshare = ["unshare", "--map-root-user", "--mount", "sh", "-c", script, "-"]
        return subprocess.run([*unshare, *command], env=os.environ | {"TMPDIR": mount}, capture_output=True, text=True)

    if not shutil.which("unshare") or on_mount("true").returncode:
        pytest.skip("this user cannot have a mount namespace")
    on_mount(sys.executable, "-m", "hatchling", "build", "-t", "wheel", "-d", tmp_path).check_returncode()
    with zipfile.ZipFile(*tmp_path.glob("*.whl")) as archive:
        archive.extract(f"{TREES}/{build.library_path().name}")
    assert library.load().variants() == b"first plain"
    assert "mounted noexec" in on_mount(sys.executable, "-I", f"{TREES}/build.py").stderr


def test_a_source_archive_has_what_builds_the_kernel_but_no_library(trees):
    with tarfile.open(f"dist/{backend.build_sdist('dist')}") as archive:
        names = {name.partition("/")[2] for name in archive.getnames()}
    assert {"scripts/build_hook.py", f"{TREES}/kernel.c", f"{TREES}/name.h"} <= names
    assert libraries(names) == []


@pytest.mark.slow
def test_an_editable_install_builds_in_place_and_never_loads_a_stale_kernel(trees, monkeypatch):
    assert wheel(backend.build_editable) == ("py3-none-any", [])
    assert library.load().variants() == b"first plain"

    (trees / "name.h").write_text('#define NAME "second"\n')
    library.load.cache_clear()
    with pytest.raises(library.Missing, match=r"other sources.* -m idunno\.runtimes\.trees\.build"):
        library.load()
    build.install()
    assert library.load().variants() == b"second"
    assert libraries(os.listdir(trees)) == [build.library_path().name]

    monkeypatch.setenv("CC", "false")
    assert build.install() == build.library_path()  # nothing is compiled again


def test_a_failed_build_shows_the_compilers_error_and_changes_nothing(trees):
    (trees / "name.h").write_text("#error a broken header\n")
    before = set(trees.iterdir())
    with pytest.raises(SystemExit, match="error a broken header"):
        runpy.run_path(str(trees / "build.py"), run_name="__main__")
    assert set(trees.iterdir()) == before


def test_the_users_flags_do_not_reach_the_compiler(trees, monkeypatch):
    monkeypatch.setenv("CFLAGS", "-DFROM_CFLAGS")
    monkeypatch.setenv("CC", "cc -Ofast -ffast-math -march=native")
    build.install()
    assert library.load().variants() == b"first plain"
    with pytest.raises(build.BuildError, match="not the baseline"):
        build.build(trees / "other.so", flags=["-ffast-math"])


def test_a_library_that_does_not_load_is_missing_until_it_is_built_again(trees):
    build.library_path().write_bytes(b"for another CPU" * 10)
    with pytest.raises(library.Missing, match="does not load"):
        library.load()
    assert ctypes.CDLL(str(build.install())).variants


@pytest.mark.slow
def test_doctor_tells_how_to_get_the_kernel_and_survives_a_truncated_one(trees, monkeypatch):
    monkeypatch.setattr(examination, "child_environment", lambda _: {"PYTHONPATH": os.getcwd()})

    def follow(advice):
        command = advice.split("`")[1]
        assert command.startswith(sys.executable)
        subprocess.run(command, shell=True, check=True, env={**os.environ, "PYTHONPATH": os.getcwd()})

    follow(examination._tree_kernel().next)
    os.truncate(build.library_path(), 4096)
    damaged = examination._tree_kernel()
    assert damaged.why_missing
    follow(damaged.next)
    assert examination._tree_kernel() == TreeKernel("first")
