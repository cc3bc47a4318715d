"""The hints and threads in `idunno models NAME`."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from typing import Final

from idunno.cli.common.render import counted
from idunno.models.hosted.execution import BLOCKED_LOOP, REPEATED_LOAD, Hint, ThreadChoice

FIXES: Final = {
    REPEATED_LOAD: "load it once at start-up, or put `@functools.cache` on a function that only loads it",
    BLOCKED_LOOP: "declare the handler with `def`, or run that call with `await asyncio.to_thread(...)`",
}


def lines(hints: Sequence[Hint]) -> Iterator[str]:
    if known := _known(hints):
        yield "hints"
    for hint in known:
        yield f"  {hint.file} line {hint.line}: {_problem(hint)}"
        yield f"    {FIXES[hint.kind]}"


def documents(hints: Sequence[Hint]) -> list[dict[str, object]]:
    return [
        {
            "kind": hint.kind,
            "name": hint.name,
            "file": hint.file,
            "line": hint.line,
            "count": hint.count,
            "share": round(hint.share, 3),
            "problem": _problem(hint),
            "fix": FIXES[hint.kind],
        }
        for hint in _known(hints)
    ]


def thread_lines(choices: Mapping[str, ThreadChoice]) -> Iterator[str]:
    for worker, choice in sorted(choices.items()):
        groups = [_processes(count, threads) for threads, count in Counter(choice.threads).items()]
        yield f"  {worker}: {' and '.join(groups)} ({choice.why})"


def _processes(count: int, threads: int) -> str:
    text = "1 process" if count == 1 else f"{count} processes"
    return f"{text} with {counted(threads, 'thread')}" if threads else text


def _known(hints: Sequence[Hint]) -> list[Hint]:
    """A later release may have further kinds."""
    return [hint for hint in hints if hint.kind in FIXES]


def _problem(hint: Hint) -> str:
    if hint.kind == REPEATED_LOAD:
        return f"{hint.name} loads a model again for each request, in {hint.share:.0%} of CPU time"
    each_ms = 1000 * hint.spent_s / max(1, hint.count)
    return f"`async def {hint.name}` blocks the event loop for over {each_ms:,.0f} ms at a time, so other requests wait"
