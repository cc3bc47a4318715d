"""The guests' disks. Debian and idunno's dependencies stay in a cache, as a folder for each suite.

Installs run in that folder under chroot, because the emulated CPU is about 30 times slower.
"""

from __future__ import annotations

import fcntl
import os
import shutil
import sys
import zlib
from pathlib import Path

from tests.cluster.harness import TOP
from tests.deploy.programs import run
from tests.deploy.python import VERSION, node_python

HERE = Path(__file__).parent
CACHE = Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache", "idunno-tests", "machines")
STEP_S = 1800
PYTHON = "opt/idunno-python"
"""Where the manual has uv put a Python for all users. Debian's own is too old for idunno."""


def build_wheel(folder: Path) -> Path:
    run(sys.executable, "-m", "hatchling", "build", "-t", "wheel", "-d", folder, cwd=TOP, timeout_s=STEP_S)
    return next(folder.glob("*.whl"))


def make_disk(suite: str, wheel: Path, folder: Path, *, selinux: bool) -> None:
    """Write `disk`, `vmlinuz`, `initrd.img` and the SSH `key` into `folder`."""
    CACHE.mkdir(parents=True, exist_ok=True)
    with open(CACHE / f"{suite}.lock", "w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)  # another run would install another wheel
        root = _debian(suite)
        _download_dependencies(root, wheel)
        _inside(root, (HERE / "configure").read_text())
        _install_idunno(root, wheel)
        run("ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", folder / "key")
        shutil.copy(folder / "key.pub", root / "etc/ssh/authorized_keys")
        if selinux:
            _inside(root, (HERE / "label").read_text())
        for name in ("vmlinuz", "initrd.img"):
            shutil.copy(next(root.glob(f"boot/{name}-*")), folder / name)
        options = ["-q", "-t", "ext4", "-E", "lazy_itable_init=0"]
        run("mke2fs", *options, "-d", root, folder / "disk", "16G", timeout_s=STEP_S)  # a sparse file


def _debian(suite: str) -> Path:
    script = HERE / "debian"
    root = CACHE / f"{suite}-{zlib.crc32(script.read_bytes()):08x}"
    if not root.exists():
        unfinished = CACHE / suite
        run("rm", "-rf", "--one-file-system", unfinished)
        run("unshare", "--mount", script, suite, unfinished, timeout_s=STEP_S)
        unfinished.rename(root)
    return root


def _download_dependencies(root: Path, wheel: Path) -> None:
    debians = (root / "usr/bin/python3").readlink().name.removeprefix("python")
    (root / "srv/wheels" / wheel.name).unlink(missing_ok=True)  # pip would keep the last run's
    download = [sys.executable, "-m", "pip", "download", "--only-binary", ":all:", "--dest", root / "srv/wheels"]
    run(*download, "--python-version", VERSION, wheel, "flask", timeout_s=STEP_S)
    run(*download, "--python-version", debians, "flask", timeout_s=STEP_S)  # for the base image


def _install_idunno(root: Path, wheel: Path) -> None:
    run("cp", "--archive", "--update", "--no-target-directory", node_python(), root / PYTHON)
    commands = f"""
        [ -e ~/idunno-env/bin/pip{VERSION} ] || /{PYTHON}/bin/python{VERSION} -m venv --clear ~/idunno-env
        ~/idunno-env/bin/pip uninstall --yes idunno
        ~/idunno-env/bin/pip install /srv/wheels/{wheel.name}
        echo 'source ~/idunno-env/bin/activate' >~/.bashrc
    """
    _inside(root, commands, account="user")


def _inside(root: Path, commands: str, account: str = "root") -> None:
    home = "/root" if account == "root" else f"/home/{account}"
    shell = ["env", "-i", "PATH=/usr/sbin:/usr/bin", f"HOME={home}", "bash", "-ec", commands]
    run("chroot", f"--userspec={account}:{account}", root, *shell, timeout_s=STEP_S)
