# The systems as which an address may answer ("NAME@HOST:PORT" in
# node.toml), by name. Each is a module below api/ (api/dialects.py).
from __future__ import annotations

from typing import Final

from idunno.base.errors import InvalidArgument

PROTOCOLS: Final[dict[str, str]] = {
    "boat": "idunno.gateway.protocols.boat.routes",
    "clipper": "idunno.gateway.protocols.clipper.routes",
    "hydro": "idunno.gateway.protocols.hydro.routes",
    "mlbuffet": "idunno.gateway.protocols.mlbuffet.routes",
    "torchserve": "idunno.gateway.protocols.torchserve.routes",
}
"""The module of each."""


def check_protocol(name: str) -> None:
    """Raises InvalidArgument."""
    if name not in PROTOCOLS:
        known = ", ".join(sorted(PROTOCOLS))
        raise InvalidArgument(f"idunno does not know the system {name[:40]!r}, as which to answer; it knows {known}")
