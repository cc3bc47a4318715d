# An admin stops this node remotely, as SIGTERM does.
from __future__ import annotations

import logging
import signal

from idunno.wire.calls import Call, Empty

log = logging.getLogger("idunno.node")


async def stop_node(call: Call[Empty]) -> Empty:
    log.warning("the node is asked to stop", extra={"by": call.actor.name})
    signal.raise_signal(signal.SIGTERM)
    return Empty()
