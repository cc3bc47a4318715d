"""The models that this process has loaded, each once. The client imports this module by name."""

from __future__ import annotations

import logging
import os
import shutil
import socket
import sys
import threading
import weakref
from collections import deque
from collections.abc import Callable, Mapping
from typing import Final

from idunno.base.errors import InvalidArgument, ModelFailed, TooLarge
from idunno.client.engines.trust import PinnedModel
from idunno.local import cache, packages
from idunno.local.fetched import has_fetched, unpack_fetched
from idunno.local.folders import ModelFolder
from idunno.local.messages import Run
from idunno.local.placement import Placed, place
from idunno.models.kinds import WITHOUT_CODE, FoundModel, upstream
from idunno.models.kinds.files import ENTRY
from idunno.models.kinds.launch import entry_with_env
from idunno.models.results import Block
from idunno.models.signature import COMPILED, Signature

KEPT: Final = 16
"""An engine unpickles its function for each task, so this many models outlive their predictors."""
PICKLED_BYTES_MAX: Final = 1024**3

log = logging.getLogger("idunno.client")

_loaded: weakref.WeakValueDictionary[bytes, Host] = weakref.WeakValueDictionary()
_kept: deque[Host] = deque(maxlen=KEPT)
_loading = threading.RLock()  # a model's pickle may load another model
_keeping = threading.Lock()


class Host:
    """A model, in this process or in a child. Raises InvalidArgument, ModelFailed."""

    def __init__(self, name: str, kind: str, folder: ModelFolder, signature: Signature | None) -> None:
        if kind == upstream.KIND:
            raise InvalidArgument(f"{name} stands for servers that only a cluster may call")
        self._kind, self._folder = kind, folder
        different = packages.differences(folder.path)
        try:
            self._model, self._pid = place(kind, folder.path, signature), os.getpid()
        except ModelFailed as error:
            where = f"; in {sys.executable} on {socket.gethostname()}, {different}" if different else ""
            raise ModelFailed(f"{name}: {error}{where}") from error.__cause__
        if signature is None:  # a stored one tells of a worker's packages
            different = different or "; ".join(self._model.signature.mismatches or ())
        if different:
            log.warning("%s may fail, or predict otherwise than where it was saved: %s", name, different)
        self.signature, self.execution = self._model.signature, self._model.execution
        was_compiled = signature is not None and signature.execution.startswith(COMPILED)
        if was_compiled and not self.execution.startswith(COMPILED):
            log.warning("%s is slower on %s, where it runs %s", name, socket.gethostname(), self.execution)
        self._inherited: list[Placed] = []

    @property
    def threads(self) -> int:
        return self._model.threads

    def run(self, content: bytes, kind: str, chosen: bytes, row_errors: bool) -> tuple[Block, str]:
        """The results for the rows of a file, and a note. A fork first loads the model again."""
        if self._pid != os.getpid():
            with _loading:
                if self._pid != os.getpid():
                    self._inherited.append(self._model)  # freeing it might wait for the parent's threads
                    self._model, self._pid = place(self._kind, self._folder.path, self.signature), os.getpid()
        found = self._model.run(content, Run(kind, chosen, row_errors))
        return Block(0, found.count, found.outputs, found.errors), found.note

    def contents(self) -> dict[str, bytes]:
        """The model's files by name. Raises TooLarge."""
        paths = {name: self._folder.path / name for name in self._folder.names}
        if sum(path.stat().st_size for path in paths.values()) > PICKLED_BYTES_MAX:
            raise TooLarge(
                f"a model of more than {PICKLED_BYTES_MAX >> 30} GiB is not pickled: deploy it, and use "
                "`cluster.predictor(NAME, local=True)`"
            )
        return {name: path.read_bytes() for name, path in paths.items()}


def of_found(key: bytes, name: str, found: FoundModel) -> Host:
    """It is loaded from a copy, so the user may change or remove the files."""

    def fill(folder: ModelFolder) -> None:
        for file in found.files:
            if file.path is None:
                folder.add(file.name).write_bytes(file.content)
            else:
                shutil.copyfile(file.path, folder.add(file.name))

    return _once(key, name, found.runtime, None, fill)


def of_contents(key: bytes, name: str, kind: str, contents: Mapping[str, bytes], signature: Signature) -> Host:
    def fill(folder: ModelFolder) -> None:
        for path, content in contents.items():
            folder.add(path).write_bytes(content)

    return _keep(_once(key, name, kind, signature, fill))


def of_pinned(key: bytes, name: str, model: PinnedModel, signature: Signature, fetch: cache.Fetch) -> Host:
    def fill(folder: ModelFolder) -> None:
        try:
            for file in model.files:
                cache.copy(file, folder.add(file.path), fetch)
        finally:
            cache.trim()
        if model.variables is not None and (entry := folder.path / ENTRY).is_file():
            entry.write_bytes(entry_with_env(entry.read_bytes(), model.variables))
        if model.kind not in WITHOUT_CODE and has_fetched(folder.path):  # the others are loaded without trust
            unpack_fetched(folder.path)

    return _keep(_once(key, name, model.kind, signature, fill))


def _once(key: bytes, name: str, kind: str, signature: Signature | None, fill: Callable[[ModelFolder], None]) -> Host:
    if (host := _loaded.get(key)) is not None:  # without waiting for a thread that loads another one
        return host
    with _loading:
        if (host := _loaded.get(key)) is None:
            folder = ModelFolder()
            try:
                fill(folder)
                host = _loaded[key] = Host(name, kind, folder, signature)
            except BaseException:  # the traceback would keep it
                folder.release()
                raise
        return host


def _keep(host: Host) -> Host:
    with _keeping:
        if host in _kept:
            _kept.remove(host)
        _kept.append(host)
    return host


def _after_fork() -> None:
    global _loading, _keeping
    _loading, _keeping = threading.RLock(), threading.Lock()


os.register_at_fork(after_in_child=_after_fork)
