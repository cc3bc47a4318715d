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

from idunno.plugins.runtimes.onnx.files import nodes, strings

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
    content: bytes | memoryview, inputs: Iterable[str], passing: Collection[bytes] = RESHAPE_OPS
) -> Mapping[str, frozenset[str]]:
    """The categories of each of these text inputs. `content` is the whole .onnx file."""
    known: dict[str, set[str]] = {name: set() for name in inputs}
    reached = {name.encode(): frozenset((name,)) for name in known}  # value -> the inputs that it derives from
    for operator, takes, gives, attributes in nodes(content):
        made_of = frozenset[str]().union(*(reached.get(name, ()) for name in takes))
        if made_of and operator in passing:
            reached.update(dict.fromkeys(gives, made_of))
        if made_of and operator in ENCODERS:
            words = {text.decode(errors="replace") for place in attributes for text in _categories(content, *place)}
            for name in made_of:
                known[name] |= words
    return {name: frozenset(words) for name, words in known.items()}


def _categories(content: bytes | memoryview, start: int, end: int) -> Iterator[bytes]:
    """The strings of an attribute, if it has an encoder's categories."""
    if not _CATEGORIES.isdisjoint(strings(content, start, end, _NAME)):
        yield from strings(content, start, end, _STRINGS)
        yield from strings(content, start, end, _TENSOR, _STRING_DATA)
