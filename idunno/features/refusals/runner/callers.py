"""Reads from the call stack who has made an attempt, and where a new socket was to connect."""

from __future__ import annotations

import ast
import inspect
import linecache
import os
import sys
from collections.abc import Iterator
from functools import lru_cache
from types import CodeType, FrameType
from typing import Final

CONNECTS: Final = frozenset({"connect", "connect_ex", "sock_connect"})


def frames() -> Iterator[FrameType]:
    """This thread's frames without idunno's own, the innermost first."""
    frame: FrameType | None = sys._getframe()
    while frame is not None:
        if package_of(frame) != "idunno":
            yield frame
        frame = frame.f_back


def package_of(frame: FrameType) -> str:
    return str(frame.f_globals.get("__name__")).partition(".")[0]


def is_in(folder: str, frame: FrameType) -> bool:
    return frame.f_code.co_filename.startswith(folder + os.sep)


def place_in(folder: str) -> str:
    """The innermost line of the model's own code, as " (app.py line 3)"; "" if none is running."""
    for frame in frames():
        if is_in(folder, frame):
            return f" ({os.path.relpath(frame.f_code.co_filename, folder)} line {frame.f_lineno})"
    return ""


def next_address(frame: FrameType) -> tuple[object, object]:
    """The host and port of the frame's next `connect` call. Each is None if it is not known yet."""
    address = _value(_next_argument(frame.f_code, frame.f_code.co_filename, frame.f_lineno), frame)
    return (address[0], address[1]) if isinstance(address, tuple) and len(address) > 1 else (None, None)


@lru_cache(maxsize=64)
def _next_argument(code: CodeType, path: str, line: int) -> ast.expr | None:
    later = {number for _, _, number in code.co_lines() if number is not None and number >= line}
    tree = ast.parse("".join(linecache.getlines(path)))
    calls = [node for node in ast.walk(tree) if isinstance(node, ast.Call) and node.lineno in later]
    for call in sorted(calls, key=lambda one: one.lineno):
        if isinstance(call.func, ast.Attribute) and call.func.attr in CONNECTS and call.args:
            return call.args[-1]
    return None


def _value(node: ast.expr | None, frame: FrameType) -> object:
    """Only looks values up: none of the model's code runs."""
    match node:
        case ast.Constant():
            return node.value
        case ast.Name():
            return frame.f_locals.get(node.id, frame.f_globals.get(node.id))
        case ast.Attribute():
            return inspect.getattr_static(_value(node.value, frame), node.attr, None)
        case ast.Tuple():
            return tuple(_value(element, frame) for element in node.elts)
    return None
