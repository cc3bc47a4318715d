"""Releases before 0.4.0 all call themselves 0.1.0."""

from __future__ import annotations

import pytest

from idunno.base.compat import release_of
from idunno.features.doctor.core.versions import of_versions


@pytest.mark.parametrize(
    ("software", "supports", "at_least", "release"),
    [
        ("0.1.0", 4, 4, "0.1.0"),
        ("0.1.0", 5, 4, "0.2.0"),
        ("0.1.0", 6, 4, "0.3.0"),
        ("0.1.0", 0, 5, "0.2.0 to 0.3.0"),
        ("0.1.0", 0, 6, "0.3.0"),
        ("0.4.0", 0, 4, "0.4.0"),
        ("0.4.1", 7, 7, "0.4.1"),
    ],
)
def test_the_release_follows_from_the_state_machine_version(software, supports, at_least, release):
    assert release_of(software, supports, at_least=at_least) == release


def test_doctor_tells_two_unnumbered_releases_apart():
    found = of_versions({"n1": ("0.1.0", 5), "n2": ("0.1.0", 6)}, 5)
    assert (found.level, found.text) == ("warning", "0.2.0 runs on n1; 0.3.0 runs on n2")
