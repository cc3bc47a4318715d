# idunno/gateway/core/dialects.py: the systems as which an address may answer ("NAME@HOST:PORT" in
# node.toml), by name. Each is a module below api/ (api/dialects.py).
from __future__ import annotations

from typing import Final

from idunno.base.errors import InvalidArgument

DIALECTS: Final[dict[str, str]] = {
    "boat": "idunno.gateway.api.boat",
    "clipper": "idunno.gateway.api.clipper",
    "hydro": "idunno.gateway.api.hydro",
    "mlbuffet": "idunno.gateway.api.mlbuffet",
    "torchserve": "idunno.gateway.api.torchserve",
}
"""The module of each."""


def check_dialect(name: str) -> None:
    """Raises InvalidArgument."""
    if name not in DIALECTS:
        known = ", ".join(sorted(DIALECTS))
        raise InvalidArgument(f"idunno does not know the system {name[:40]!r}, as which to answer; it knows {known}")
