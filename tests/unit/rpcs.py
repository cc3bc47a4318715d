"""Finds the RPCs of all packages."""

from __future__ import annotations

import importlib
import pkgutil
from typing import Any

import idunno
from idunno.wire.calls import Method, Role


def public_methods() -> list[Method[Any, Any]]:
    """All that somebody else than a node may call."""
    found: dict[str, Method[Any, Any]] = {}
    for module in pkgutil.walk_packages(idunno.__path__, "idunno."):
        if {"api", "messages"} & set(module.name.split(".")) or module.name.endswith("_api"):
            values = vars(importlib.import_module(module.name)).values()
            found |= {value.name: value for value in values if isinstance(value, Method)}
    return [method for _, method in sorted(found.items()) if method.access is not Role.NODE]
