# The package that runs a node. Every command that needs a node imports this file
# first, so it reports a system that cannot run one.
from __future__ import annotations

import sys

from idunno.base.errors import Incompatible

if sys.platform != "linux":
    raise Incompatible(
        f"nodes run on Linux, not on {sys.platform}: use a cluster that runs elsewhere, "
        "after `idunno login HOST:PORT --token TOKEN`"
    )
