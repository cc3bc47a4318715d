"""Fixtures of the tests on emulated machines: `scripts/test --machines`."""

from pathlib import Path

import pytest

from tests.machines.disks import build_wheel


@pytest.fixture(scope="session")
def wheel(tmp_path_factory) -> Path:
    return build_wheel(tmp_path_factory.mktemp("wheel"))
