from __future__ import annotations

import pytest

from idunno.features.doctor.core.containers import Trial, of_containers

MISSING, BROKEN = Trial(lacks="install Podman"), Trial(fault="install runc")


@pytest.mark.parametrize(
    ("trials", "fit", "levels"),
    [
        ({"a": MISSING, "b": MISSING}, {}, ["ok"]),
        ({"a": BROKEN}, {}, ["warning"]),
        ({"a": Trial(), "b": MISSING}, {"app": ["a"]}, ["ok", "warning"]),
        ({"a": Trial(), "b": Trial(is_off=True)}, {"app": ["a"]}, ["ok", "ok"]),
        ({"a": MISSING}, {"app": []}, ["warning", "problem"]),
        ({"a": BROKEN}, {"app": ["a"]}, ["warning", "problem"]),
    ],
)
def test_a_node_without_containers_is_a_problem_only_if_a_model_has_no_other(trials, fit, levels) -> None:
    assert [finding.level for finding in of_containers(trials, fit)] == levels
