"""Gives the forked gateways of a test other constants, such as shorter timeouts."""

from __future__ import annotations

import importlib
import json
import os

VARIABLE = "TEST_GATEWAY_CONSTANTS"


def set_in_gateways(constants: dict[str, dict[str, float]], monkeypatch) -> None:
    """For the nodes that start from now on. `constants`: by module and name."""
    for module, values in constants.items():
        missing = values.keys() - vars(importlib.import_module(module)).keys()
        assert not missing, f"{module} has no {missing}"
    monkeypatch.delenv("IDUNNO_LONG", raising=False)  # with it, nothing is forked
    monkeypatch.setenv(VARIABLE, json.dumps(constants))


def passed_on() -> dict[str, str]:
    """In a node: the variables that its gateway needs for `apply`."""
    return {VARIABLE: os.environ[VARIABLE]} if VARIABLE in os.environ else {}


def apply() -> None:
    """In a gateway, before it starts."""
    for module, values in json.loads(os.environ.get(VARIABLE, "{}")).items():
        vars(importlib.import_module(module)).update(values)
