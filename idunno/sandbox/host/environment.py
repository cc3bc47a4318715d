"""The interpreter and the packages of a sandboxed process."""

from __future__ import annotations

import platform
import sys
from typing import Final, NamedTuple


class Interpreter(NamedTuple):
    """An installation of CPython on this machine."""

    release: str  # such as "3.12.1"
    executable: str
    prefix: str

    @property
    def version(self) -> str:
        return self.release.rpartition(".")[0]


OWN_INTERPRETER: Final = Interpreter(platform.python_version(), sys.executable, sys.prefix)


class Environment(NamedTuple):
    """False for the node's own."""

    folder: str = ""  # with its packages; "": it has the node's
    interpreter: Interpreter = OWN_INTERPRETER
    # Only another interpreter than the node's has these folders.
    lent: str = ""  # with the packages that idunno's code needs
    bytecode: str = ""  # of idunno's code

    def __bool__(self) -> bool:
        return bool(self.folder)


NODES_OWN: Final = Environment()
