"""`python -m idunno.features.locations.main NODE_DIRECTORY`: a node's transfer helper."""

from __future__ import annotations

import asyncio
import sys
from pathlib import Path

from idunno.features.locations.main.process import run

if __name__ == "__main__":
    asyncio.run(run(Path(sys.argv[1])))
