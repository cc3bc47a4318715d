"""A model's stored files and its description."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from idunno.client.serving.model_files import check_description, describe, description, without_settings
from idunno.plugins.runtimes.registry import onnx_input_shape
from idunno.scheduler.api.applications import STORED_MODEL, ByVersion, StoredModel
from idunno.scheduler.api.calls import FileVersion

# A response of any size, at its client's pace.
from idunno.gateway.http.downloads import PIECE_BYTES, Send, sending

if TYPE_CHECKING:
    from idunno.client.api import Cluster

LOOKUP_S: Final = 30.0


async def stored_model(cluster: Cluster, model: str, version: int) -> StoredModel:
    """`version`: 0 for the one that serves."""
    return await cluster.session.call(STORED_MODEL, ByVersion(model, version), timeout_s=LOOKUP_S)
