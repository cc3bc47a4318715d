# The compatibility protocols that an address may use ("NAME@HOST:PORT" in node.toml). Each
# implements common/interface.py.
from __future__ import annotations

from importlib.util import find_spec
from typing import Final

from idunno.base.errors import InvalidArgument

PROTOCOLS: Final[dict[str, str]] = {
    "boat": "idunno.plugins.protocols.boat.routes",
    "clipper": "idunno.plugins.protocols.clipper.routes",
    "hydro": "idunno.plugins.protocols.hydro.routes",
    "mlbuffet": "idunno.plugins.protocols.mlbuffet.routes",
    "mlbuffet2": "idunno.plugins.protocols.mlbuffet.tags",
    "torchserve": "idunno.plugins.protocols.torchserve.routes",
}
"""The module of each."""
GRPC: Final = "grpc"
"""In place of a compatibility protocol: the Open Inference Protocol over gRPC."""
MLFLOW: Final = "mlflow:"
"""Before a model's name: idunno's own routes, and MLflow's for that model at the root."""
WEB_APP: Final = "web:"
"""Before a model's name: only that web app, at the root."""


def has_grpc() -> bool:
    """Whether its extra is installed."""
    return find_spec("google") is not None and find_spec("google.protobuf") is not None


def check_protocol(name: str) -> None:
    """Raises InvalidArgument."""
    if name not in PROTOCOLS:
        raise InvalidArgument(f"unknown protocol {name[:40]!r}; supported: {', '.join(sorted(PROTOCOLS))}")
