"""Reads a container's `example` as a worker does for its declared route."""

from __future__ import annotations

from contextlib import closing
from pathlib import Path
from typing import Final

import msgspec

from idunno.formats.detection import kind_of_name
from idunno.inputs.common.rows import Budget
from idunno.inputs.formats import open_source
from idunno.inputs.tensors.feeds import feeds
from idunno.models.hosted.web import WEB
from idunno.models.signature import JSON, Signature, TensorSpec, rules_of

ROWS_MAX: Final = 16
_OF_A_ROUTE: Final = Signature(WEB, (TensorSpec("value", JSON, (None,), 0, "values"),), (), typed=True)


def example_bodies(path: Path) -> list[bytes]:
    """Its first rows, in JSON. Raises InvalidArgument, OSError."""
    kind, encode = kind_of_name(path.name) or "", msgspec.json.Encoder(decimal_format="number").encode
    with closing(open_source(str(path), kind, rules=rules_of(_OF_A_ROUTE), signature=_OF_A_ROUTE)) as source:
        groups, _ = feeds(source.read(0, min(source.count(), ROWS_MAX), Budget()), _OF_A_ROUTE)
    return [encode(row) for group in groups for row in group.rows["value"].tolist()]
