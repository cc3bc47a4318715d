"""Machines and environments that lack something."""

import shutil
import subprocess
import sys
import sysconfig
import venv
import zipfile
from importlib import metadata
from pathlib import Path

PACKAGES = Path(sysconfig.get_path("purelib"))
BASH = shutil.which("bash")


def run(*words, **options):
    return subprocess.run(words, capture_output=True, text=True, timeout=600, **options)


def follow(message, **options):
    """Run the message's first command, and return its output."""
    done = run(BASH, "-ec", message.split("`")[1], **options)
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


def write_programs(folder, **scripts):
    folder.mkdir(exist_ok=True)
    for name, script in scripts.items():
        (folder / name).write_text(f"#!/bin/sh\n{script}\n")
        (folder / name).chmod(0o755)


def link_programs(folder, *names):
    write_programs(folder, **{name: f'exec {shutil.which(name)} "$@"' for name in names})


def python_without(package, folder):
    """The Python of a new environment, which has links to all other packages of this one."""
    venv.create(folder, symlinks=True)
    left_out = {"__pycache__", *(file.parts[0] for file in metadata.files(package))}
    for entry in PACKAGES.iterdir():
        if entry.name not in left_out:
            (folder / entry.relative_to(sys.prefix)).symlink_to(entry)
    return folder / "bin/python"


def write_wheel(package, folder):
    """Pack an installed package, so that pip needs no index."""
    name = f"{package.replace('-', '_')}-{metadata.version(package)}-py3-none-any.whl"
    with zipfile.ZipFile(folder / name, "w") as wheel:
        for file in metadata.files(package):
            if file.parts[0] != ".." and file.suffix != ".pyc":
                wheel.write(file.locate(), file)
