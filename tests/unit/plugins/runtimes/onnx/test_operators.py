# A sample of the operators of tests/models/test_node_cases.py.
from __future__ import annotations

import pytest

from tests.models.node_cases import lost

SAMPLE = (
    "add",
    "conv",
    "div",
    "gemm",
    "identity",
    "matmul",
    "reducemean",
    "regex_full_match",
    "reshape",
    "softmax",
    "split",
    "unsqueeze",
)


@pytest.mark.slow
def test_operators_that_the_first_release_answered_are_answered_alike() -> None:
    count, differ = lost(SAMPLE)
    assert count > 30
    assert not differ
