# What one source says of a model's contract: a model.toml, or the
# configuration files in a model's folder.
#
# Rule 1: a source says only a part. What it leaves out is None or empty here, and another source
#         settles it.
from __future__ import annotations

from typing import Any

import msgspec


class TensorSpecParts(msgspec.Struct, frozen=True, omit_defaults=True):
    """What a source says of an input or an output."""

    name: str = ""  # "": the model's only one
    batch_axis: int | bool | None = None  # False: it has none
    columns: tuple[str, ...] = ()
    meaning: str = ""
    missing: str | None = None
    type: str = ""
    shape: tuple[int | None, ...] | None = None  # of one query's part


class Parts(msgspec.Struct, frozen=True, omit_defaults=True):
    """What a source says of a contract. `picture` holds fields of PictureRule."""

    inputs: tuple[TensorSpecParts, ...] = ()
    outputs: tuple[TensorSpecParts, ...] = ()
    image: dict[str, Any] = {}
    labels: tuple[str, ...] = ()
    labels_file: str = ""  # in the model's folder, one label a line
    example: str = ""  # in the model's folder: an input that a new version must answer
    top_k: int | None = None
    batch: bool | None = None  # whether queries run together
    missing: str | None = None  # the word for a missing text, for all inputs of text
    timeout_s: float | None = None  # for one call
    load_timeout_s: float | None = None
