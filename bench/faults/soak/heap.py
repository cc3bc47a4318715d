"""Runs a node that appends a census of its heap to DIRECTORY/heap.jsonl every two minutes.

    python -m bench.faults.soak.heap DIRECTORY

Each object is charged to the nearest attribute of one of idunno's classes, or the nearest global,
that reaches it. A forked child counts, so the census does not change the node's memory.
"""

from __future__ import annotations

import ctypes
import gc
import json
import os
import sys
import threading
import time
from collections import Counter, deque
from pathlib import Path
from types import ModuleType

import msgspec

from idunno.node.run import run

EVERY_S = 120
MALLINFO = ("arena", "ordblks", "smblks", "hblks", "hblkhd", "usmblks", "fsmblks", "uordblks", "fordblks", "keepcost")


class Mallinfo(ctypes.Structure):
    _fields_ = [(name, ctypes.c_size_t) for name in MALLINFO]


def allocator() -> dict[str, int]:
    mallinfo2 = ctypes.CDLL(None).mallinfo2
    mallinfo2.restype = Mallinfo
    info = mallinfo2()
    return {
        "resident": int(Path("/proc/self/statm").read_text().split()[1]) * os.sysconf("SC_PAGE_SIZE"),
        "malloc used": info.uordblks + info.hblkhd,
        "malloc free": info.fordblks,
        "python blocks": sys.getallocatedblocks(),
    }


def referents(thing: object, owner: str) -> list[tuple[object, str]]:
    kind = type(thing)
    if issubclass(kind, msgspec.Struct):  # the garbage collector does not see into most of them
        return [(value, owner) for value in msgspec.structs.astuple(thing)]
    if kind is ModuleType:
        return [(value, f"{thing.__name__}.{name}") for name, value in vars(thing).items()]
    found = [(value, owner) for value in gc.get_referents(thing)]
    if issubclass(kind, dict):  # nor does it visit keys that are strings
        return found + [(key, owner) for key in dict.keys(thing)]
    if str(kind.__module__).startswith("idunno.") and kind.__dictoffset__:
        return [(value, f"{kind.__name__}.{name}") for name, value in vars(thing).items()] + found
    return found


def bytes_by_owner() -> Counter[str]:
    gc.unfreeze()
    everything = gc.get_objects()
    nodes = [thing for thing in everything if type(thing).__name__ == "Node"]
    sizes, seen = Counter[str](), set()
    for roots in ([*nodes, *sys.modules.values()], everything):
        queue = deque((root, f"other {type(root).__name__}") for root in roots)
        while queue:
            thing, owner = queue.popleft()
            if id(thing) not in seen:
                seen.add(id(thing))
                sizes[owner] += sys.getsizeof(thing, 0)
                queue.extend(referents(thing, owner))
    return sizes


def keep_counting(file: Path) -> None:
    while True:
        time.sleep(EVERY_S)
        totals = allocator()
        if child := os.fork():
            os.waitpid(child, 0)
            continue
        try:
            gc.disable()
            os.closerange(3, os.sysconf("SC_OPEN_MAX"))  # or closed connections would stay open
            sizes = bytes_by_owner()
            census = {"time": time.time(), **totals, "objects": sizes.total(), "owners": dict(sizes.most_common(2000))}
            with file.open("a") as lines:
                print(json.dumps(census), file=lines)
        finally:
            os._exit(0)


if __name__ == "__main__":
    directory = Path(sys.argv[1])
    threading.Thread(target=keep_counting, args=(directory / "heap.jsonl",), daemon=True).start()
    sys.exit(run(directory))
