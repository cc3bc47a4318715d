"""The newer Python that pins need, by the Requires-Python of their wheels."""

import pytest
from packaging.specifiers import SpecifierSet

from idunno.worker.environments.python_limits import PythonLimits

INDEX = {
    "https://i.test/top_lib-1.0-cp38-cp38-linux_x86_64.whl": ">=3.8",
    "https://i.test/top_lib-2.0-cp320-cp320-linux_x86_64.whl#sha256=1": ">=3.20",
    "https://i.test/top_lib-2.0.tar.gz": ">=3.20",
    "https://i.test/Top_Lib-3.0%2Bcpu-py3-none-any.whl?key=a/b": "<4,>3.22.0",
    "low-2.0-py3-none-any.whl": "~=3.21",
    "old-1.0-cp38-cp38-linux_x86_64.whl": ">=3.7,<3.9",
    "odd-x.y-py3-none-any.whl": ">=3.25",
    "odd-1.0-py3-none-any.whl": 3.25,
    "odd-2.0-py3-none-any.whl": ">=3." + "9" * 5000,
}


@pytest.mark.parametrize(
    ("pins", "python"),
    [
        ({"top-lib": "==2"}, "3.20"),
        ({"top-lib": ">=2"}, "3.20"),
        ({"top-lib": "==3.0"}, "3.22"),
        ({"top-lib": "==2.0", "low": "==2.*"}, "3.21"),
        ({"top-lib": "==2.0", "unbuilt": "==1"}, "3.20"),
        ({"top-lib": "==2.0", "old": "==1.0"}, ""),
        ({"top-lib": "==1.0"}, ""),
        ({"top-lib": "==9"}, ""),
        ({"old": "==1.0"}, ""),
        ({"odd": ""}, ""),
    ],
)
def test_it_is_the_oldest_that_all_pins_allow(pins, python):
    limits = PythonLimits()
    for url, limit in INDEX.items():
        limits.add(url, limit)
    assert limits.newer_python({name: SpecifierSet(text) for name, text in pins.items()}) == python
