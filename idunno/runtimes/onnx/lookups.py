"""Finds the inputs of an .onnx file that are indices into a table, such as token ids.

The CPU rejects an index outside the table. A GPU cannot raise errors, and returns some value.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

from idunno.runtimes.onnx.files import fields, nodes, weight_lengths

KEEP_VALUES: Final = frozenset((b"Cast", b"Flatten", b"Identity", b"Reshape", b"Squeeze", b"Transpose", b"Unsqueeze"))
_INTEGER: Final = 3  # of an attribute; Gather has only `axis`


def table_lengths(view: memoryview, inputs: Iterable[str]) -> dict[str, int]:
    """For each input whose values are all looked up unchanged: the rows of its shortest table."""
    weights, lengths = weight_lengths(view), dict[str, int]()
    input_of = {name.encode(): name for name in inputs}
    for operator, takes, gives, attributes in nodes(view):
        if operator in KEEP_VALUES and takes[0] in input_of:
            input_of[gives[0]] = input_of[takes[0]]
        elif operator == b"Gather" and (rows := weights.get(takes[0])) and (name := input_of.get(takes[1])):
            axes = (value for place in attributes for number, value, _, _ in fields(view, *place) if number == _INTEGER)
            if not any(axes):
                lengths[name] = min(rows, lengths.get(name, rows))
    return lengths
