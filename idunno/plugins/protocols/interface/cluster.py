"""What management APIs need besides the documented methods of the Python client.

Rule 1: the client is imported in functions, since most gateways only predict.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import TYPE_CHECKING, Final

from idunno.base.aliases import CLIPPER_MODEL, DEFAULT, ECHO, ONNX, SERVICE
from idunno.base.errors import IdunnoError
from idunno.base.ids import ENDPOINT, check_file_name, check_label
from idunno.gateway.control.node_api import DEAL_ITEMS, STOP_NODE, Dealt, Items
from idunno.gateway.http.downloads import PIECE_BYTES, Send, sending
from idunno.plugins.protocols.interface.serving import Request, set_note
from idunno.scheduler.api.applications import STORED_MODEL, Application, ByVersion, Removal, Stage, StoredModel, Variant
from idunno.scheduler.api.calls import FileVersion, ModelInfo
from idunno.wire.calls import Empty

if TYPE_CHECKING:
    from idunno.client.api import Cluster

__all__ = [  # noqa: RUF022
    # The client, only for annotations, and its types.
    "Cluster", "Application", "Stage", "Variant", "ModelInfo", "StoredModel", "FileVersion",
    # Names. A protocol that lets one name stand for another must list that in base/aliases.py.
    "CLIPPER_MODEL", "DEFAULT", "ECHO", "ONNX", "SERVICE", "ENDPOINT", "check_file_name", "check_label",
    # A response of any size, at its client's pace.
    "sending", "Send", "PIECE_BYTES",
]  # fmt: skip

NODE_S: Final = 5.0
LOOKUP_S: Final = 30.0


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
            set_note(request, new_owner_in_words(model, old, new))
    except IdunnoError as error:  # the change is made, so the request must not fail
        set_note(request, f"could not check whether {model} still belongs to {old}: {error}")


def removal_in_words(removal: Removal) -> str:
    """What an undeploy has deleted, and what it breaks."""
    from idunno.client.deploy.removals import in_words

    return in_words(removal)


def check_description(text: str) -> str:
    """Raises InvalidArgument."""
    from idunno.client.serving import descriptions

    return descriptions.check_description(text)


async def describe(cluster: Cluster, model: str, text: str) -> None:
    from idunno.client.serving import descriptions

    await descriptions.describe(cluster, model, text)


async def description(cluster: Cluster, model: str) -> str | None:
    from idunno.client.serving import descriptions

    return await descriptions.description(cluster, model)


async def stored_model(cluster: Cluster, model: str, version: int) -> StoredModel:
    """`version`: 0 for the one that serves."""
    return await cluster.session.call(STORED_MODEL, ByVersion(model, version), timeout_s=LOOKUP_S)


def only_file(stored: StoredModel) -> FileVersion | None:
    """The model's file, if it has only one besides its settings."""
    from idunno.client.serving.model_files import without_settings

    files = without_settings(stored.files)
    return files[0] if len(files) == 1 else None


async def read_file(cluster: Cluster, file: FileVersion, take: Callable[[memoryview], Awaitable[None]]) -> None:
    """`take` gets the pieces in their order, and sets the pace."""
    await cluster.file_client.get(file.name, lambda _, piece: take(memoryview(piece)), version=file.version)


def onnx_input_shape(content: bytes) -> list[int]:
    """Of an .onnx file's first input; 0 is a dynamic length."""
    from idunno.plugins.runtimes import registry

    return registry.onnx_input_shape(content)
