"""The protocols of other systems, and the core's only way to them. Each is imported when an address
needs it, so that a node, which only checks their names, loads none."""

from __future__ import annotations

from collections.abc import Callable
from importlib import import_module
from importlib.util import find_spec
from typing import TYPE_CHECKING, Final, cast

from idunno.base.errors import InvalidArgument

if TYPE_CHECKING:
    from idunno.plugins.protocols.interface.data import Body, ModelRoute, PackedRows
    from idunno.plugins.protocols.interface.serving import Protocol

type Parser = Callable[[ModelRoute, bytes, int | None], tuple[bytes, PackedRows | Body]]
"""Takes a body and the size of its JSON. Returns the rest of the request, and the model's input."""

PROTOCOLS: Final[dict[str, str]] = {
    "boat": "idunno.plugins.protocols.boat.routes",
    "clipper": "idunno.plugins.protocols.clipper.routes",
    "hydro": "idunno.plugins.protocols.hydro.routes",
    "mlbuffet": "idunno.plugins.protocols.mlbuffet.routes",
    "mlbuffet2": "idunno.plugins.protocols.mlbuffet.tags",
    "torchserve": "idunno.plugins.protocols.torchserve.routes",
}
"""The module of each that takes an address for itself ("NAME@HOST:PORT" in node.toml)."""
_OTHERS: Final = {
    "chat_apis": "idunno.plugins.protocols.chat_apis.routes",
    "grpc": "idunno.plugins.protocols.grpc.routes",
    "mlflow": "idunno.plugins.protocols.mlflow.routes",
    "oip": "idunno.plugins.protocols.oip.routes",
    "oip_repository": "idunno.plugins.protocols.oip.repository",
}
CHAT_APIS: Final = "chat_apis"
"""It words all errors below /v1."""
IN_LINKS: Final = ("oip", "mlflow", CHAT_APIS)
"""These are served to a container that has a link to a model."""
ALWAYS_ON: Final = (*IN_LINKS, "oip_repository")
"""These are served beside idunno's own routes."""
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


def load(name: str) -> Protocol:
    """Raises InvalidArgument."""
    if name not in _OTHERS:
        check_protocol(name)
    return cast("Protocol", import_module((PROTOCOLS | _OTHERS)[name]).PROTOCOL)


def load_parser() -> Parser:
    """For `Gateway.read_large`, which only the Open Inference Protocol uses. It loads no server."""
    return cast("Parser", import_module("idunno.plugins.protocols.oip.core.large_requests").parse)
