# Finds the categories of text that an .onnx file knows.
#
# Encoders of scikit-learn are exported with their categories as text. There a gap of the training
# data has become a category "nan", and an empty text would be an unknown one.
#
# Rule 1: the categories of an input are those of all encoders that its texts reach unchanged. What
#         other operators make of them, such as the names of classes, is not theirs.
# Rule 2: the file is not judged here. Where it is no valid protobuf, nothing is found.
from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator, Mapping
from typing import Final

from idunno.base.disk import Buffer
from idunno.runtimes.onnx.files import fields, nodes

ENCODERS: Final = frozenset((b"OneHotEncoder", b"LabelEncoder", b"CategoryMapper"))
PASSING: Final = frozenset(
    (
        *(b"ArrayFeatureExtractor", b"Cast", b"Concat", b"Flatten", b"Gather", b"Identity", b"Reshape", b"Slice"),
        *(b"Split", b"Squeeze", b"StringNormalizer", b"Transpose", b"Unsqueeze", b"Where"),
    )
)
"""Operators that put texts in another place or shape."""
_CATEGORIES: Final = frozenset((b"cats_strings", b"keys_strings", b"keys_tensor"))
"""The encoders' attributes with the texts that they know."""

# The numbers of the fields in onnx.proto.
_NAME, _TENSOR, _STRINGS = 1, 5, 9  # of an attribute
_STRING_DATA: Final = 6  # of a tensor


def categories_known(
    content: Buffer, inputs: Iterable[str], passing: Collection[bytes] = PASSING
) -> Mapping[str, frozenset[str]]:
    """The categories of each of these inputs of text. `content` is the whole .onnx file."""
    known: dict[str, set[str]] = {name: set() for name in inputs}
    reached = {name.encode(): frozenset((name,)) for name in known}  # value -> the inputs that it is made of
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
    """The texts of an attribute, if it has an encoder's categories."""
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
