"""Tells from a thread's stack whether it only waits for more work."""

from __future__ import annotations

import ast
import linecache
import traceback
from collections.abc import Iterator
from functools import cache
from types import FrameType
from typing import Final, Literal

_WAITING_MODULES: Final = ("threading", "queue")
_PAUSES: Final = ("sleep", "wait", "get", "join")


def state_of(top: FrameType) -> Literal["blocked", "sleeping", "working"]:
    """Only another thread can wake a blocked one. A sleeping one is a timer, or between two rounds
    of a loop."""
    callers = (one for one, _ in traceback.walk_stack(top) if one.f_globals.get("__name__") not in _WAITING_MODULES)
    caller = next(callers, None)
    if caller is None:  # also if its target is native code
        return "sleeping" if top.f_code.co_name == "wait" else "working"
    if caller is not top and top.f_locals.get("timeout") in (None, -1):
        return "blocked"
    return "sleeping" if caller.f_lineno in _lines_between_rounds(caller.f_code.co_filename) else "working"


def runs_code_in(folder: str, top: FrameType) -> bool:
    return any(frame.f_code.co_filename.startswith(f"{folder}/") for frame, _ in traceback.walk_stack(top))


@cache
def _lines_between_rounds(path: str) -> set[int]:
    """The lines with a pause at the start or end of a `while` loop."""
    tree = ast.parse("".join(linecache.getlines(path)))
    loops = [one for one in ast.walk(tree) if isinstance(one, ast.While)]
    edges = [edge for loop in loops for edge in (loop.test, *_edges(loop.body))]
    # Only the outermost call: in `save(paths.get(name))`, the thread works.
    calls = filter(None, (next((one for one in ast.walk(edge) if isinstance(one, ast.Call)), None) for edge in edges))
    return {one.lineno for one in calls if ast.unparse(one.func).rpartition(".")[2] in _PAUSES}


def _edges(body: list[ast.stmt]) -> Iterator[ast.AST]:
    for statement in body[:1] + body[1:][-1:]:
        if isinstance(statement, ast.Try):
            yield from _edges(statement.body + statement.finalbody)
        elif isinstance(statement, ast.If):
            yield statement.test
        elif isinstance(statement, ast.Expr | ast.Assign):
            yield statement
