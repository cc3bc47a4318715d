"""`python -m idunno.features.locations.main NODE_PID NODE_DIRECTORY`: a node's transfer helper."""

from __future__ import annotations

import asyncio
import sys
from pathlib import Path

from idunno.features.locations.main.process import run
from idunno.ipc.parent import die_with

if __name__ == "__main__":
    die_with(int(sys.argv[1]))
    asyncio.run(run(Path(sys.argv[2])))
