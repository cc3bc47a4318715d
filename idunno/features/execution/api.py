"""The RPC for the parts of a model. Fields may be added, but not removed or changed."""

from typing import Final

import msgspec

from idunno.models.hosted.execution import Hint, ModelPart, ThreadChoice
from idunno.scheduler.api.applications import ByVersion
from idunno.wire.calls import Method, Role


class ModelParts(msgspec.Struct, frozen=True):
    parts: list[ModelPart] = []  # of the running processes, the most CPU time first
    is_complete: bool = True  # False: a node is slow or down
    hints: list[Hint] = []
    threads: dict[str, ThreadChoice] = {}  # of a web app, by the names of its workers


MODEL_PARTS: Final = Method("model.parts", ByVersion, ModelParts, Role.READER)
