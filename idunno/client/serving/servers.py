# Servers that the user runs, as `deploy` and cluster files name them
# (docs/integrations/openai-api.md).
from __future__ import annotations

from typing import TYPE_CHECKING

import msgspec

from idunno.base.errors import InvalidArgument
from idunno.models.kinds import FoundModel, upstream
from idunno.models.kinds.files import made_file
from idunno.models.kinds.repositories import Choices

if TYPE_CHECKING:
    from idunno.client.serving.cluster_file import ModelEntry


def servers(source: str, api: str, choices: Choices) -> FoundModel:
    """Raises InvalidArgument."""
    if api:
        raise InvalidArgument("a server has no entry point: name a task to choose its endpoints")
    content = msgspec.json.encode(upstream.of_source(source, choices))
    return FoundModel(upstream.KIND, [made_file(upstream.FILE, content)])


def with_servers(entry: ModelEntry, content: bytes) -> ModelEntry:
    """The entry that deploys these stored settings again. Raises InvalidArgument."""
    options = msgspec.to_builtins(upstream.decode(content))
    path, task = upstream.PREFIX + ",".join(options.pop("addresses")), ",".join(options.pop("tasks", ()))
    return msgspec.structs.replace(entry, path=path, task=task, options=options)
