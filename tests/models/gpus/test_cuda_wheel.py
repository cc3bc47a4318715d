"""The real onnxruntime-gpu, which falls back to the CPU without a card. It downloads 250 MB."""

from __future__ import annotations

import os
import subprocess
import sys
from unittest.mock import patch

import pytest

from tests.cluster.harness import Cluster, CommandFailed
from tests.support.samples.gpus import TINY, nvidia_stub


def test_its_fallback_fails_the_deploy(tmp_path):
    packages = str(tmp_path / "packages")
    subprocess.run(
        [sys.executable, "-m", "pip", "install", "--no-deps", "--no-compile", "--target", packages, "onnxruntime-gpu"],
        check=True,
    )
    with patch.dict(os.environ, nvidia_stub(tmp_path)):
        cluster = Cluster(1)
        cluster.configure(gpus="cuda", cuda_packages=packages)
        with cluster:
            failure = 'GPU step "session" failed: onnxruntime fell back to the CPU'
            with pytest.raises(CommandFailed, match=failure):
                cluster.look("deploy", "tiny", TINY, "--device", "gpu")
            assert failure in cluster.look("doctor")
            cluster.look("deploy", "tiny", TINY, "--device", "cpu")
