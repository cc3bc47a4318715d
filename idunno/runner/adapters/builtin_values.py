# Converts an output that stands for a built-in value: a subclass of a number or string, any
# sequence, or one of JPype's Java values.
#
# Rule 1: Java types are recognized by name, so JPype is never imported.
from __future__ import annotations

from collections import UserString
from collections.abc import Callable, Sequence
from enum import Enum
from functools import lru_cache
from typing import Any, Final

import numpy as np

_JAVA: Final[dict[str, Callable[[Any], Any]]] = {
    "java.lang.Boolean": bool,  # JPype derives these two from int
    "JBoolean": bool,
    "java.lang.String": str,
    "byte[]": bytes,
    **dict.fromkeys(("boolean[]", "short[]", "int[]", "long[]", "float[]", "double[]"), np.array),
}
# Not float(), int() and str(), which a subclass may override.
_BASES: Final[dict[type, Callable[[Any], Any]]] = {
    float: float.__float__,
    int: int.__int__,
    str: str.__str__,
    UserString: str,  # its items are of its own type, without an end
    Sequence: list,
}
_OF_RECORDS: Final = ("__dataclass_fields__", "__attrs_attrs__", "model_dump")


def as_builtin(value: Any) -> Any:
    """Other values stay as they are, and so do the items of a sequence."""
    cls: type = type(value)
    if (convert := _conversion(cls)) is None:
        return value
    # A Java null that has been cast to Double is a float with the value 0, but equals None.
    return None if cls.__name__.startswith("java.lang.") and value == None else convert(value)  # noqa: E711


@lru_cache(maxsize=256)
def _conversion(cls: type) -> Callable[[Any], Any] | None:
    if cls in (float, int, str) or issubclass(cls, bool | list | tuple | bytes | bytearray | memoryview):
        return None
    if issubclass(cls, Enum | np.generic) or any(hasattr(cls, name) for name in _OF_RECORDS):
        return None  # they have their own rules
    return _JAVA.get(cls.__name__) or next((how for base, how in _BASES.items() if issubclass(cls, base)), None)
