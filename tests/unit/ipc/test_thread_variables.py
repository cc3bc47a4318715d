import os
from unittest.mock import patch

import pytest

from idunno.features.secrets.runner import set_variables
from idunno.ipc.thread_variables import THREAD_VARIABLES, container_defaults


def test_a_container_gets_a_number_of_threads_only_for_a_part_of_the_machine():
    assert container_defaults([], 2, 8)["OMP_NUM_THREADS"] == "2"
    whole = container_defaults([], 8, 8)
    assert whole["OMP_WAIT_POLICY"] == "passive"
    assert whole.keys().isdisjoint(THREAD_VARIABLES)


@pytest.mark.parametrize("name", THREAD_VARIABLES)
def test_no_default_overrides_the_owners_threads(name):
    assert container_defaults([name], 2, 8) == container_defaults([], 8, 8)


def test_no_default_overrides_the_owners_wait_policy():
    assert container_defaults(["OMP_WAIT_POLICY"], 2, 8).keys().isdisjoint({"OMP_WAIT_POLICY", "GOMP_SPINCOUNT"})


def test_in_the_sandbox_the_owners_threads_also_reach_mkl(tmp_path):
    with patch.dict(os.environ, MKL_NUM_THREADS="8"):
        assert set_variables(tmp_path, {}, {"OMP_NUM_THREADS": "3"}, {}) == "OMP_NUM_THREADS"
        assert os.environ["MKL_NUM_THREADS"] == "3"
