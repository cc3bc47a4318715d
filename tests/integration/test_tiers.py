"""Which cases of a sampled test are in the default run."""

import subprocess
import sys

import pytest

from tests.cluster.harness import TOP

SAMPLED = """
import pytest

@pytest.mark.parametrize("case", range(17))
@pytest.mark.smoke
@pytest.mark.sampled
def test_many(case): pass

@pytest.mark.parametrize("case", range(9))
@pytest.mark.sampled_in_ci
def test_slow(case): pass
"""


@pytest.mark.slow
def test_each_case_is_in_exactly_one_tier_whatever_is_selected(tmp_path):
    (tmp_path / "test_sampled.py").write_text(SAMPLED)

    def cases(*options, test="test_many"):
        command = [sys.executable, "-m", "pytest", "-p", "tests.tiers", "--collect-only", "-q", tmp_path, *options]
        listed = subprocess.check_output(command, cwd=TOP, text=True, timeout=120)
        return {case for case in range(17) if f"{test}[{case}]" in listed}

    assert cases("--tier=smoke") == {0, 8, 16}
    assert cases("--tier=slow") == set(range(17)) - {0, 8, 16}
    assert cases("--tier=smoke", "-k", "not many[0]") == {8, 16}
    assert cases("-m", "not lengthy", test="test_slow") == {0, 4, 8}
