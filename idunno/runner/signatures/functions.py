"""The signature of a function that a model or a library has defined."""

from __future__ import annotations

import inspect
import sys
from collections.abc import Callable
from typing import Any


def signature_of(function: Callable[..., Any]) -> inspect.Signature:
    """As `inspect.signature`, but if an annotation cannot be evaluated, all are strings.

    From 3.14 on, Python evaluates annotations only when it is asked for them. So code that works
    may name what it imports only for a type checker."""
    if sys.version_info >= (3, 14):
        import annotationlib

        try:
            return inspect.signature(function)
        except Exception:  # noqa: BLE001 - an annotation is any expression; other errors recur below
            return inspect.signature(function, annotation_format=annotationlib.Format.STRING)
    else:
        return inspect.signature(function)


def without_alias(annotation: Any) -> Any:
    """What the name of a `type` statement stands for. NumPy's names say more than their values."""
    while type(annotation).__name__ == "TypeAliasType" and not annotation.__module__.startswith("numpy."):
        try:
            annotation = annotation.__value__
        except NameError:  # it too is evaluated only now
            break
    return annotation
