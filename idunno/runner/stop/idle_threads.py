"""Tells from a thread's stack whether it only waits for more work."""

from __future__ import annotations

import ast
import linecache
import traceback
from collections.abc import Collection, Iterator
from functools import cache
from types import FrameType
from typing import Final, Literal

_WAITING_MODULES: Final = ("threading", "queue")
_WAITS: Final = ("wait", "get", "join")


def state_of(top: FrameType, before: Collection[tuple[str, int]]) -> Literal["blocked", "sleeping", "working"]:
    """Only another thread can wake a blocked one. A sleeping one is a timer, or between two rounds
    of a loop that ran before the stop. `before`: the files and lines in all stacks at that time."""
    callers = (one for one, _ in traceback.walk_stack(top) if one.f_globals.get("__name__") not in _WAITING_MODULES)
    caller = next(callers, None)
    if caller is None:  # also if its target is native code
        return "sleeping" if top.f_code.co_name == "wait" else "working"
    if caller is not top and top.f_locals.get("timeout") in (None, -1):
        return "blocked"
    path = caller.f_code.co_filename
    loop = _loops_by_pause(path).get(caller.f_lineno, ())
    return "sleeping" if any((path, line) in before for line in loop) else "working"


def runs_code_in(folder: str, top: FrameType) -> bool:
    return any(frame.f_code.co_filename.startswith(f"{folder}/") for frame, _ in traceback.walk_stack(top))


@cache
def _loops_by_pause(path: str) -> dict[int, range]:
    """The lines of each `while` loop, by that of a pause at its start or end. A loop that compares,
    or has several conditions, may be working through a backlog."""
    loops = {}
    for loop in ast.walk(ast.parse("".join(linecache.getlines(path)))):
        if isinstance(loop, ast.While) and not isinstance(loop.test, ast.Compare | ast.BoolOp):
            pauses = _WAITS if _can_end(loop) else (*_WAITS, "sleep")
            for edge in (loop.test, *_edges(loop.body)):
                if _called(edge) in pauses:
                    loops[edge.lineno] = range(loop.lineno, (loop.end_lineno or loop.lineno) + 1)
    return loops


def _can_end(loop: ast.While) -> bool:
    """Such a loop notices the stop only after its sleep, and may save then."""
    branches = (one.body + one.orelse for one in ast.walk(loop) if isinstance(one, ast.If))
    has_exit = any(isinstance(one, ast.Break | ast.Return) for branch in branches for one in branch)
    return has_exit or not isinstance(loop.test, ast.Constant)


def _called(expression: ast.expr) -> str:
    """Only the outermost call counts: in `save(paths.get(name))`, the thread works."""
    call = next((one for one in ast.walk(expression) if isinstance(one, ast.Call)), None)
    return ast.unparse(call.func).rpartition(".")[2] if call else ""


def _edges(body: list[ast.stmt]) -> Iterator[ast.expr]:
    for statement in body[:1] + body[-1:]:
        if isinstance(statement, ast.Try):
            yield from _edges(statement.body + statement.finalbody)
            for handler in statement.handlers:
                yield from _edges(handler.body)
        elif isinstance(statement, ast.If):
            yield statement.test
        elif isinstance(statement, ast.Expr | ast.Assign):
            yield statement.value
