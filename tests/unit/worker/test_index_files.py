"""The releases that have a wheel for a Python, by the files of an index."""

import pytest

from idunno.worker.environments.index_files import IndexFiles

INDEX = {
    "https://i.test/top_lib-1.0-cp311-none-any.whl": ">=3.8",
    "https://i.test/top_lib-2.0-cp315-none-any.whl#sha256=1": None,
    "https://i.test/top_lib-2.1.tar.gz": "",
    "https://i.test/top_lib-2.2-cp311-cp311-win_amd64.whl": "",
    "https://i.test/Top_Lib-3.0%2Bcpu-py3-none-any.whl?key=a/b": "<4,>3.13.0",
    "odd-x.y-py3-none-any.whl": ">=3.8",
    "odd-1.0-py3-none-any.whl": 3.25,
    "odd-2.0-py3-none-any.whl": ">=3." + "9" * 5000,
}


@pytest.mark.parametrize(
    ("name", "python", "releases"),
    [
        ("top-lib", "3.11", ["1.0"]),
        ("top-lib", "3.12", []),
        ("top-lib", "3.15", ["2.0", "3.0+cpu"]),
        ("odd", "3.11", ["1.0", "2.0"]),
        ("absent", "3.11", []),
    ],
)
def test_a_wheel_counts_by_its_tag_and_its_requires_python(name, python, releases):
    files = IndexFiles()
    for url, limit in INDEX.items():
        files.add(url, limit)
    assert sorted(map(str, files.releases(name, python))) == releases
