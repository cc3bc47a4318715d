"""A set of strings has one order in the processes of all nodes."""

import asyncio
import subprocess
import sys

import pytest

from tests.integration.sandbox.support import tried


@pytest.mark.slow
@pytest.mark.parametrize("is_on", [True, False])
async def test_a_process_has_the_documented_seed_and_no_other_setting_of_python(tmp_path, monkeypatch, is_on):
    monkeypatch.setenv("PYTHONHASHSEED", "0")
    expected = int(await asyncio.to_thread(subprocess.check_output, [sys.executable, "-c", "print(hash('churn'))"]))
    monkeypatch.setenv("PYTHONHASHSEED", "7")
    (tmp_path / "node").mkdir()
    (tmp_path / "node" / "weights").touch()
    lines = [f"assert hash('churn') == {expected}", "assert sys.flags.safe_path and not sys.flags.dev_mode"]
    assert await tried(tmp_path, lines, is_on=is_on, variables={"PYTHONDEVMODE": "1"}) == dict.fromkeys(lines, "done")
