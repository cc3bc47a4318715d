# A process that searches one node's logs for one query, and ends.
#
#   python -m idunno.grep.child  < Order in MessagePack  > messages in MessagePack
#
# Rule 1: the node kills this process at the query's deadline, so even an expression that backtracks
#         for ever ends. The kernel's limit on CPU time ends it when the node itself has died.
# Rule 2: the process writes only as fast as the node reads, because a full pipe blocks it.
# Rule 3: a message is ("lines", encoded LineBatch). The last one is ("done", NodeResult) or
#         ("error", code, text).
from __future__ import annotations

import gzip
import os
import resource
import sys
import time
from collections.abc import Iterator
from typing import BinaryIO, Final

import msgspec

from idunno.base.errors import IdunnoError
from idunno.base.open_files import lower_limit
from idunno.grep.engine import Search
from idunno.grep.files import COMPRESSED, open_files
from idunno.grep.messages import NICENESS, LineBatch, NodeResult, Order

CHUNK_BYTES: Final = 1024 * 1024
MEMORY_BYTES_MAX: Final = 1024 * 1024 * 1024
"""Address space. Python and one block need 50 MB. An expression that needs far more fails here, not
in the node."""


def chunks(name: str, handle: BinaryIO) -> Iterator[bytes]:
    if name.endswith(".gz"):
        with gzip.open(handle, "rb") as decompressed:
            while chunk := decompressed.read(CHUNK_BYTES):
                yield chunk
        return
    if name.endswith(COMPRESSED):
        # The result names the file among its problems, so that nobody thinks that it was searched.
        raise OSError(f"not searched: compressed logs must be .gz, not {os.path.splitext(name)[1]}")
    # Lines written from now on are not searched, or the search might never end.
    left = os.fstat(handle.fileno()).st_size
    while left > 0 and (chunk := handle.read(min(left, CHUNK_BYTES))):
        left -= len(chunk)
        yield chunk


def run(order: Order, out: BinaryIO) -> None:
    encode = msgspec.msgpack.encode
    began_s = time.perf_counter()
    search = Search(order.query, order.node, gone=order.gone)
    for name, handle in open_files(order):
        for batch in search.file(name, chunks(name, handle)):
            out.write(encode(("lines", encode(LineBatch(batch)))))
            out.flush()
        handle.close()
        if search.found.truncated:
            break
    found = search.found
    problem = "; ".join(found.problems)[:1_000]
    seconds = time.perf_counter() - began_s
    out.write(encode(("done", NodeResult(found.count, seconds, found.truncated, found.lines_skipped, problem))))
    out.flush()


def main() -> int:
    order = msgspec.msgpack.decode(sys.stdin.buffer.read(), type=Order)
    os.nice(NICENESS)
    lower_limit()
    resource.setrlimit(resource.RLIMIT_CPU, (order.seconds_max, order.seconds_max + 1))
    resource.setrlimit(resource.RLIMIT_AS, (MEMORY_BYTES_MAX, MEMORY_BYTES_MAX))
    try:
        run(order, sys.stdout.buffer)
    except BrokenPipeError:
        return 1  # the node has died, or needs no more lines
    except IdunnoError as error:
        sys.stdout.buffer.write(msgspec.msgpack.encode(("error", error.code, str(error))))
    except MemoryError:
        text = (
            f"the search ran out of memory: it may use {MEMORY_BYTES_MAX >> 20} MiB, if the machine "
            "has that; free some memory there, or use a simpler pattern"
        )
        sys.stdout.buffer.write(msgspec.msgpack.encode(("error", "exhausted", text)))
    return 0


if __name__ == "__main__":
    sys.exit(main())
