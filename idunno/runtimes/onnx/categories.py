# Finds the string categories in an .onnx file.
#
# scikit-learn's encoders are exported with their categories as strings. A missing value in the
# training data has become the category "nan", and an empty string would be an unknown one.
#
# Rule 1: an input's categories are those of all encoders that its strings reach unchanged. Strings
#         that other operators derive from them, such as class names, do not count.
# Rule 2: the file is not validated here. Invalid protobuf yields nothing.
from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator, Mapping
from typing import Final

from idunno.base.disk import Buffer
from idunno.runtimes.onnx.files import fields, nodes

ENCODERS: Final = frozenset((b"OneHotEncoder", b"LabelEncoder", b"CategoryMapper"))
RESHAPE_OPS: Final = frozenset(
    (
        *(b"ArrayFeatureExtractor", b"Cast", b"Concat", b"Flatten", b"Gather", b"Identity", b"Reshape", b"Slice"),
        *(b"Split", b"Squeeze", b"StringNormalizer", b"Transpose", b"Unsqueeze", b"Where"),
    )
)
"""Operators that only move or reshape strings."""
_CATEGORIES: Final = frozenset((b"cats_strings", b"keys_strings", b"keys_tensor"))
"""The encoders' attributes with the strings that they know."""

# The numbers of the fields in onnx.proto.
_NAME, _TENSOR, _STRINGS = 1, 5, 9  # of an attribute
_STRING_DATA: Final = 6  # of a tensor


def categories_known(
    content: Buffer, inputs: Iterable[str], passing: Collection[bytes] = RESHAPE_OPS
) -> Mapping[str, frozenset[str]]:
    """The categories of each of these text inputs. `content` is the whole .onnx file."""
    known: dict[str, set[str]] = {name: set() for name in inputs}
    reached = {name.encode(): frozenset((name,)) for name in known}  # value -> the inputs that it derives from
    with memoryview(content) as view:
        for operator, takes, gives, attributes in nodes(view):
            made_of = frozenset[str]().union(*(reached.get(name, ()) for name in takes))
            if not made_of:
                continue
            if operator in passing:
                reached.update(dict.fromkeys(gives, made_of))
            if operator not in ENCODERS:
                continue
            words = {text for start, end in attributes for text in _categories(view, start, end)}
            for name in made_of:
                known[name] |= words
    return {name: frozenset(words) for name, words in known.items()}


def _categories(view: memoryview, start: int, end: int) -> Iterator[str]:
    """The strings of an attribute, if it has an encoder's categories."""
    found = list(fields(view, start, end))
    if not any(number == _NAME and bytes(view[first:last]) in _CATEGORIES for number, _, first, last in found):
        return
    for number, _, first, last in found:
        if number == _STRINGS:
            yield bytes(view[first:last]).decode(errors="replace")
        elif number == _TENSOR:
            for field, _, a, b in fields(view, first, last):
                if field == _STRING_DATA:
                    yield bytes(view[a:b]).decode(errors="replace")
