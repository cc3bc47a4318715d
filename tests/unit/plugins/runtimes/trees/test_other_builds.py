"""The kernel's tests on other builds of it: with sanitizers, and for Arm under an emulator."""

from __future__ import annotations

import os
import shutil
import subprocess
import sys
from pathlib import Path

import numpy as np
import pytest

from idunno.plugins.runtimes.trees import kernel
from idunno.plugins.runtimes.trees.layout import lay_out
from idunno.runtimes.trees import build
from tests.support.seeds import seeds
from tests.unit.plugins.runtimes.trees.generated import assert_same_bits, case, expected_scores

pytestmark = pytest.mark.slow
HERE = Path(__file__).parent
WITH_LIBRARY = """
import pathlib, sys, pytest
from idunno.runtimes.trees import build
build.library_path = lambda: pathlib.Path(sys.argv[1])
sys.exit(pytest.main(["--capture=sys", "-p", "no:cacheprovider", *sys.argv[2:]]))
"""


def runtime(name):
    """The path of a library of gcc."""
    found = shutil.which("gcc") and subprocess.check_output(["gcc", f"-print-file-name={name}"], text=True).strip()
    if not found or not os.path.isabs(found):
        pytest.skip(f"it needs gcc with {name}")
    return found


@pytest.mark.lengthy
def test_the_kernel_under_addresssanitizer_and_ubsan(tmp_path):
    preloaded = f"{runtime('libasan.so')} {runtime('libstdc++.so')}"  # it intercepts the libraries' exceptions
    flags = ["-O1", "-g", "-fsanitize=address,undefined", "-fno-sanitize-recover=all"]
    build.build(tmp_path / "sanitized.so", compiler="gcc", flags=flags)
    done = subprocess.run(
        [
            sys.executable,
            "-c",
            WITH_LIBRARY,
            tmp_path / "sanitized.so",
            HERE / "test_kernel.py",
            HERE / "test_damage.py",
        ],
        env=os.environ | {"LD_PRELOAD": preloaded, "ASAN_OPTIONS": "detect_leaks=0"},
        capture_output=True,
        text=True,
    )
    assert done.returncode == 0, done.stdout + done.stderr


def test_neon_gives_the_same_bits(tmp_path):
    if not (shutil.which("aarch64-linux-gnu-gcc") and shutil.which("qemu-aarch64")):
        pytest.skip("it needs Debian's gcc-aarch64-linux-gnu, libc6-dev-arm64-cross and qemu-user")
    flags = [flag for flag in build.FLAGS if flag != "-shared"]
    command = ["aarch64-linux-gnu-gcc", *flags, "-static", f"-I{build.FOLDER}", HERE / "replay.c", "-lm"]
    subprocess.run([*command, "-o", tmp_path / "replay"], check=True)
    for seed in seeds(320):
        ensemble, rows = case(seed)
        with np.errstate(over="ignore"):
            layout, rows = lay_out(ensemble), rows.astype(np.float32 if seed % 3 == 0 else float)
        parts = [
            kernel.ensemble_struct(layout),
            *(array.tobytes() for array in kernel.arrays_of(layout)),
            kernel.table_struct(rows),
            rows.tobytes(),
            np.tile(layout.start, len(rows)).tobytes(),
        ]
        given = b"".join(len(part).to_bytes(8, "little") + part for part in parts)
        found = np.frombuffer(
            subprocess.check_output(["qemu-aarch64", tmp_path / "replay"], input=given), layout.start.dtype
        )
        for scores in found.reshape(2, len(rows), -1):
            assert_same_bits(scores, expected_scores(ensemble, rows), f"seed {seed}")
