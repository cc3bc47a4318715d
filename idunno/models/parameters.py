# Checks a caller's parameters against those that a model declares.
from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any

from idunno.base.errors import InvalidArgument
from idunno.models.columns import listed
from idunno.models.signature import Parameter


def bind(declared: Sequence[Parameter], given: Mapping[str, Any]) -> dict[str, Any]:
    """The keyword arguments for the model. Raises InvalidArgument."""
    names = [one.name for one in declared]
    if unknown := [name for name in given if name not in names]:
        raise InvalidArgument(f"the model has no parameter {listed(unknown)}: it takes {listed(names) or 'none'}")
    return dict(given)
