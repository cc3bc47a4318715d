"""Only links that pip would reject are hidden from it."""

from __future__ import annotations

import pytest

from idunno.worker.environments.pip_shortcuts import is_useless

SUPPORTED = {("py3", "none", "any"), ("cp311", "abi3", "manylinux2014_x86_64")}


@pytest.mark.parametrize(
    "url",
    [
        "a-1.tar.gz#sha256=ab",
        "../a-1-py2-none-any.whl",
        "/a-1-cp311-abi3-win32.whl?key=1",
        "a-1-py3-abi3-any.whl#md5=a",
    ],
)
def test_sources_and_wheels_for_other_platforms_are_skipped(url):
    assert is_useless(url, SUPPORTED)


@pytest.mark.parametrize(
    "url",
    [
        "a-1-py2.py3-none-any.whl#sha256=ab",
        "a-1%2Bcpu-2-cp311-abi3-manylinux_2_17_x86_64.manylinux2014_x86_64.whl",
        "a-1-PY3-none-any.whl",
        "a-1-py2%2Epy3-none-any.whl",
        "a-1-py3-none-any.whl?from=a-1.tar.gz",
        "a.whl",
        "",
    ],
)
def test_pip_judges_wheels_that_fit_and_unusual_names(url):
    assert not is_useless(url, SUPPORTED)
