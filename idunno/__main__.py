# `python -m idunno` is the command `idunno`.
from __future__ import annotations

from idunno.cli.main import start

if __name__ == "__main__":
    start()
