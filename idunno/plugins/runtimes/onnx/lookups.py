"""Finds where an .onnx file looks indices up in a table of weights, as with token ids.

The CPU rejects an index outside the table. A GPU cannot raise errors, and returns some value.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

from idunno.plugins.runtimes.onnx.files import fields, node_names, nodes, weight_lengths

KEEP_VALUES: Final = frozenset((b"Cast", b"Flatten", b"Identity", b"Reshape", b"Squeeze", b"Transpose", b"Unsqueeze"))
_INTEGER: Final = 3  # of an attribute; Gather has only `axis`


def find_lookups(view: memoryview, inputs: Iterable[str]) -> tuple[dict[str, int], list[str]]:
    """For each input whose values are all looked up unchanged, the rows of its shortest table; and
    the names of the other lookups whose indices depend on an input."""
    weights, lengths, others = weight_lengths(view), dict[str, int](), list[str]()
    input_of = {name.encode(): name for name in inputs}
    variable = set(input_of)
    for node, (operator, takes, gives, attributes) in zip(node_names(view), nodes(view), strict=True):
        if variable.isdisjoint(takes):
            continue
        variable.update(filter(None, gives))
        if operator in KEEP_VALUES and takes[0] in input_of:
            input_of[gives[0]] = input_of[takes[0]]
        elif operator.startswith(b"Gather") and takes[0] not in variable:
            axes = (value for place in attributes for number, value, _, _ in fields(view, *place) if number == _INTEGER)
            rows, name = weights.get(takes[0]), input_of.get(takes[1])
            if operator == b"Gather" and rows and name and not any(axes):
                lengths[name] = min(rows, lengths.get(name, rows))
            else:
                others.append(node)
    return lengths, others
