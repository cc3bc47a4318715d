"""A difference between a cluster file and the cluster, and the call that removes it."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping
from typing import Any, NamedTuple

import msgspec

from idunno.base.structs import AsDataclass
from idunno.base.toml_writer import toml_value


class Change(msgspec.Struct, AsDataclass, frozen=True):
    """A difference between the file and the cluster."""

    action: str  # add | change | remove
    kind: str  # model | config | tracking | application | stream | location | schedule
    name: str
    what: str = ""
    taken_from: str = ""  # the owner of a model that would pass to the caller


class Step(NamedTuple):
    change: Change
    do: Callable[[], Awaitable[object]]
    is_deploy: bool = False
    is_rollback: bool = False


def differences(before: Mapping[str, Any], after: Mapping[str, Any]) -> str:
    """Compares as TOML, because for Python 1, 1.0 and true are equal."""
    found = []
    for key in {**before, **after}:
        old, new = (_shown(key, fields[key]) if key in fields else "" for fields in (before, after))
        if old != new:
            found.append(f"{key} = {new}" + (f" (was {old})" if old else "") if new else f"no {key} (was {old})")
    return ", ".join(found)


def _shown(key: str, value: Any) -> str:
    if key == "latency_ms":  # the cluster keeps microseconds
        value = round(float(value), 3)
    return toml_value(dict(sorted(value.items())) if key in ("labels", "schema", "params") else value)
