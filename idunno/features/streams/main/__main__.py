# `python -m idunno.features.streams.main NODE_DIRECTORY`: the process of one stream.
from __future__ import annotations

import asyncio
import sys
from pathlib import Path

from idunno.features.streams.main.process import run

if __name__ == "__main__":
    asyncio.run(run(Path(sys.argv[1])))
