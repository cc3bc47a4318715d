"""What management APIs need besides the documented methods of the Python client.

Rule 1: this does not load the client, since most gateways only predict.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from idunno.base.errors import IdunnoError
from idunno.gateway.control.node_api import DEAL_ITEMS, STOP_NODE, Dealt, Items
from idunno.plugins.protocols.interface.serving import Request
from idunno.wire.calls import Empty

# Names. A protocol that lets one name stand for another must list that in `idunno.base.aliases`.
from idunno.base.aliases import CLIPPER_MODEL, DEFAULT, ECHO, ONNX, SERVICE
from idunno.base.ids import ENDPOINT, check_file_name, check_label

# The client's types, and the client itself, only for annotations.
from idunno.scheduler.api.applications import Application, Stage, Variant
from idunno.scheduler.api.calls import ModelInfo

if TYPE_CHECKING:
    from idunno.client.api import Cluster

NODE_S: Final = 5.0


async def stop_node(cluster: Cluster) -> None:
    await cluster.session.call(STOP_NODE, Empty(), timeout_s=NODE_S)


async def deal(cluster: Cluster, items: list[bytes]) -> Dealt:
    """Test the connections to the workers, each of which acknowledges its share of the items."""
    return await cluster.session.call(DEAL_ITEMS, Items(items), timeout_s=NODE_S)


async def roll_back(request: Request, cluster: Cluster, model: str, version: int) -> None:
    """The response gets a note if that gives the model another owner."""
    from idunno.client.serving.model_files import new_owner_in_words, owner_of

    old = await owner_of(cluster, model)
    await cluster.rollback(model, version)
    try:
        if old and (new := await owner_of(cluster, model)) not in ("", old):
            request.set_note(new_owner_in_words(model, old, new))
    except IdunnoError as error:  # the change is made, so the request must not fail
        request.set_note(f"could not check whether {model} still belongs to {old}: {error}")
