"""Ends a deploy in the sandbox with the `--container` command, if that would fix what it said."""

from __future__ import annotations

import asyncio
import os
from collections import deque
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager
from contextvars import ContextVar
from dataclasses import replace
from typing import Final

from idunno.base.errors import IdunnoError, InvalidArgument, ModelFailed
from idunno.client.connection.base import Base
from idunno.client.deploy.container_choice import choose_container, path_of
from idunno.client.deploy.request import DeployRequest, Listener
from idunno.models.hosted.access import Access
from idunno.models.hosted.web import WEB
from idunno.models.kinds import FoundModel
from idunno.models.runs import remedies
from idunno.models.runs.options import ProjectOptions
from idunno.models.runs.remedies import Lack

MESSAGES_MAX: Final = 500
HINTS: ContextVar[list[ContainerHint] | None] = ContextVar("container_hints", default=None)
"""A command that offers to run a suggestion collects the hints of its deploys here."""


class ContainerHint:
    """Hears the messages of one deploy."""

    def __init__(self, request: DeployRequest) -> None:
        self._request = request
        self.found: FoundModel | None = None
        self.messages = deque[str](maxlen=MESSAGES_MAX)
        self.choices: Sequence[ProjectOptions] = ()
        """Those of the commands that `text` has given."""

    def text(self, error: Exception | None = None) -> str:
        """The hint, at most once; "" if a container would not help. It reads the project."""
        request, lacks = self._request, self.lacks(error)
        if not lacks:
            return ""
        from idunno.models.builds.suggestions import suggest  # it would slow other deploys

        options = replace(
            request.project,
            model=request.model,
            path=str(path_of(request)),
            access=Access(tuple(request.secrets), tuple(request.ports)),
            env_file=request.project.env_file or (self.found.unused_env_file if self.found else None),
        )
        if (suggestion := suggest(options, lacks)) is None:
            return ""
        *others, last = suggestion.gains
        gains = f"In a container, it gets {', '.join(others)}{' and ' if others else ''}{last}"
        if path_of(request) is not request.path:
            return f"{gains}: set `container = true` for {request.model} in the cluster file"
        self.choices = suggestion.choices
        return "\n".join([f"{gains}:", "", *(one.deploy_command() for one in self.choices)])

    def add_to(self, error: IdunnoError) -> None:
        if text := self.text(error):
            error.args = (f"{error}\n\n{text}",)

    def lacks(self, error: Exception | None) -> list[Lack]:
        request, path = self._request, path_of(self._request)
        is_local = isinstance(path, str | os.PathLike) and os.path.exists(path)
        if self.choices or request.project.container is not None or request.api or request.choices or not is_local:
            return []
        lacks = remedies.lacks_in([*self.messages, str(error or ""), *getattr(error, "__notes__", ())])
        if self.found is None or self.found.runtime == WEB:
            return lacks
        # A container runs a server, and no model.py or model file.
        return lacks if any(one.what == remedies.OWN_SERVER for one in lacks) else []


@asynccontextmanager
async def hinting(client: Base, hint: ContainerHint, request: DeployRequest, listener: Listener) -> AsyncIterator[None]:
    """Adds the hint to the deploy's error, or gives it as the last warning."""
    if (hints := HINTS.get()) is not None:
        hints.append(hint)
    try:
        yield
    except (InvalidArgument, ModelFailed) as error:
        if hint.lacks(error) and await _could_change(client, request):
            await asyncio.to_thread(hint.add_to, error)
        raise
    if hint.lacks(None) and await _could_change(client, request) and (text := await asyncio.to_thread(hint.text)):
        listener.warn(f"{text}\n")


async def _could_change(client: Base, request: DeployRequest) -> bool:
    """A node builds nothing, and must not follow the paths in an upload."""
    try:
        return client._may_build and not await choose_container(client, request)
    except IdunnoError:  # the deploy's own outcome matters more
        return False
