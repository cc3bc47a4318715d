"""Keeps a new version of an engine from taking the model that an earlier one has left behind.

Other engines list the model that they were started with. Ollama lists what it has on its disk, so
while it downloads a new model into a cache or a volume, its only model is the former one.
"""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import closing
from http.client import HTTPConnection, HTTPException
from typing import Final

from idunno.base.errors import ModelFailed
from idunno.models.kinds.upstream import starts_model
from idunno.runtimes.upstream.check import LIST_S
from idunno.runtimes.web.container.connection import Address

OLLAMAS_PAGE: Final = b"Ollama is running"


class LeftoverGuard:
    """The check of one load without `--option model`, in a container whose files outlast it.
    `start`: its command and the values of its variables."""

    def __init__(self, address: Address, start: Sequence[str]) -> None:
        self._address, self._start = address, start
        self._was_empty = False

    def check(self, names: Sequence[str]) -> None:
        """Take each of the engine's lists of models. Raises ModelFailed."""
        self._was_empty |= not names
        if self._was_empty or len(names) > 1 or starts_model(self._start, names[0]):
            return
        if _is_ollama(self._address):
            raise ModelFailed(
                f"Ollama lists {names[0]}, which an earlier version may have left in its cache or volume: "
                "name the model to serve with `--option model=NAME`"
            )


def _is_ollama(address: Address) -> bool:
    try:
        with closing(HTTPConnection(*address, timeout=LIST_S)) as connection:
            connection.request("GET", "/")
            return connection.getresponse().read(len(OLLAMAS_PAGE)) == OLLAMAS_PAGE
    except (OSError, HTTPException):  # an engine needs no page there
        return False
