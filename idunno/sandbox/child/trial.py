"""The process with which `idunno doctor` tries the sandbox. It reads a file from each place that
models need, and exits with the first error. Its argument is a file in the node's directory."""

from __future__ import annotations

import os
import sys
from pathlib import Path

import msgspec

from idunno.sandbox.child.confine import confine
from idunno.sandbox.child.readable import node_python


def main(of_node: str) -> None:
    python = node_python()
    try:
        # Models get only folders below the node's, but the trial must create nothing there: for a
        # stopped node, another user may run it.
        confine(read=[*python.read, os.path.dirname(of_node)], listed=python.listed, write=os.devnull, network=False)
        for path in (os.__file__, msgspec.__file__, __file__, of_node):
            Path(path).read_bytes()
    except OSError as error:
        sys.exit(f"{error.filename} cannot be read in it: {error.strerror}" if error.filename else str(error))


if __name__ == "__main__":
    main(sys.argv[1])
