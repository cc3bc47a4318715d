# The node's RPC that only a route of the gateway calls.
from __future__ import annotations

from typing import Final

from idunno.wire.calls import Empty, Method, Role

STOP_NODE: Final = Method("node.stop", Empty, Empty, Role.ADMIN)
