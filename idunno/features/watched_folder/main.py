# Watches a folder, and deploys the models in it. A node runs it as a process of its own
# (features/watched_folder/service.py), and logs the lines that it prints.
#
# Rule 1: a model is deployed when none of its files has changed for QUIET_S, and no process of this
#         machine writes them. If a stalled copy resumes, the model is deployed again.
# Rule 2: only a change of its files deploys a model again. So neither a restart nor the next scan
#         undoes a rollback or an undeploy. A model that failed is also tried at the next start.
# Rule 3: a model whose files are removed keeps serving.
from __future__ import annotations

import asyncio
import hashlib
import os
import sys
import time
from collections import Counter
from collections.abc import Awaitable, Callable, Iterable, Mapping
from contextlib import suppress
from itertools import islice
from pathlib import Path
from typing import Final

import msgspec

from idunno.base.errors import Conflict, DeadlineExceeded, IdunnoError, InvalidArgument, ModelStopped
from idunno.base.ids import check_label
from idunno.base.os_errors import reason
from idunno.base.tasks import Tasks
from idunno.client.api import connect_async
from idunno.client.sources.provenance import Resolved
from idunno.features.config.client import config_for_deploy
from idunno.features.watched_folder.api import RECORD_FILE, SKIPPED, Entry, read_record
from idunno.models.kinds import find_model
from idunno.models.kinds.contents import is_misnamed, true_suffix
from idunno.models.kinds.files import FILES_MAX, walk
from idunno.plugins.runtimes.registry import mlserver_name

SCAN_S: Final = 0.5
QUIET_S: Final = 2.0
AGAIN_S: Final = 10.0
"""The retry delay if the cluster was unavailable, or the model is stopped."""
AT_ONCE: Final = 4
"""Concurrent deploys, so that one that installs packages for minutes does not block the others."""
UNFINISHED: Final = (".part", ".partial", ".crdownload", ".download", ".tmp", ".filepart")
"""The suffixes that programs give to incomplete downloads and copies."""

type Stamp = tuple[tuple[str, int, int], ...]
"""The path, size and time of each file."""


class ModelFolder:
    """`deploy` gets a model's name and path. `report` is called for each entry whose state
    changes."""

    def __init__(
        self,
        folder: Path,
        node: Path,
        deploy: Callable[[str, Path], Awaitable[None]],
        report: Callable[[str, Entry], None],
    ) -> None:
        self._folder, self._node, self._deploy, self._report = folder, node, deploy, report
        self.record = msgspec.structs.replace(read_record(node), folder=str(folder), entries={})
        self.deploys, self._room = Tasks(), asyncio.Semaphore(AT_ONCE)
        self._since: dict[str, tuple[Stamp, float]] = {}  # how each entry looks, and since when
        self._examined: object = None  # the entries as they were examined last
        self._failed: dict[str, tuple[str, Entry]] = {}  # by model: the digest that failed, and why
        self._waiting: dict[str, Entry] = {}  # by model, while its deploy is retried
        self._busy: set[str] = set()
        self._written = b""

    async def scan(self, now_s: float) -> None:
        """Begin the deploys that are due."""
        try:
            stamps = await asyncio.to_thread(_stamps, self._folder)
        except OSError as error:
            self._examined = None
            self._set_entries({"": Entry(SKIPPED, why=f"the folder cannot be read: {reason(error)}")})
            return self._write()
        since = {name: old[1] for name, old in self._since.items() if stamps.get(name) == old[0]}
        self._since = {name: (stamp, since.get(name, now_s)) for name, stamp in stamps.items()}
        quiet = {name: stamp for name, (stamp, since_s) in self._since.items() if now_s - since_s >= QUIET_S}
        if (quiet, stamps.keys()) != self._examined:
            written = await asyncio.to_thread(_open_for_writing, self._folder)
            quiet = {name: stamp for name, stamp in quiet.items() if not _is_unfinished(name, stamp, written)}
            if (quiet, stamps.keys()) != self._examined:
                self._examined = quiet, stamps.keys()
                self._set_entries(await self._examine(quiet, stamps.keys() - quiet.keys()))
        return self._write()

    async def _examine(self, quiet: Mapping[str, Stamp], moving: set[str]) -> dict[str, Entry]:
        entries = dict.fromkeys(moving, Entry("waits", why="it is still being written"))
        found: dict[str, list[Path]] = {}
        for name in quiet:
            try:
                found[name] = await asyncio.to_thread(_files_of, self._folder / name)
            except (IdunnoError, OSError) as error:
                entries[name] = Entry(SKIPPED, why=str(error).replace(f"{self._folder}/", ""))
        parts = {name: self._entries_of(files) - {name} for name, files in found.items()}
        of_others = set[str]().union(*parts.values())
        models = {name: self._name_of(self._folder / name) for name in sorted(found) if name not in of_others}
        counts = Counter(models.values())
        for name, model in models.items():
            if any(other in parts[name] or other.startswith(f"{model}.") for other in moving):
                entries[name] = Entry("waits", model, "a file that belongs to it is still being written")
            elif counts[model] > 1:
                entries[name] = Entry(SKIPPED, model, f"several entries would be the model {model}: keep one")
            else:
                entries[name] = self._begin(name, model, found[name])
        return {name: entry for name, entry in entries.items() if name not in of_others}

    def _name_of(self, path: Path) -> str:
        """MLServer's settings name a model, unless it is already served under its folder's name."""
        model = _model_of(path)
        return model if model in self.record.deployed else mlserver_name(path) or model

    def _entries_of(self, files: Iterable[Path]) -> set[str]:
        return {file.relative_to(self._folder).parts[0] for file in files if file.is_relative_to(self._folder)}

    def _begin(self, name: str, model: str, files: Iterable[Path]) -> Entry:
        """Deploy the entry if it is due. Returns its state."""
        fields = [(os.path.relpath(path, self._folder), size, time_ns) for path, size, time_ns in _stamp(files)]
        digest = hashlib.sha256(repr(fields).encode()).hexdigest()
        under_way = self._waiting.get(model, Entry("deploying", model))
        if model in self._busy:
            return under_way
        if self.record.deployed.get(model) == digest:
            return Entry("deployed", model)
        if self._failed.get(model, ("",))[0] == digest:
            return self._failed[model][1]
        self._busy.add(model)
        self.deploys.begin(self._deployed(name, model, digest), f"deploy {model}")
        return under_way

    async def _deployed(self, name: str, model: str, digest: str) -> None:
        try:
            async with self._room:
                with suppress(DeadlineExceeded):  # the deploy continues; see `idunno explain`
                    await self._deploy(model, self._folder / name)
            self.record.deployed[model] = digest
            self._waiting.pop(model, None)
        except (IdunnoError, OSError) as error:
            if isinstance(error, ModelStopped) or (isinstance(error, IdunnoError) and error.retryable):
                self._waiting[model] = Entry("waits", model, str(error))
                self._set_entries(self.record.entries | {name: self._waiting[model]})
                await asyncio.sleep(AGAIN_S)
            else:
                self._waiting.pop(model, None)
                self._failed[model] = digest, Entry("failed", model, str(error))
        finally:
            self._busy.discard(model)
            self._examined = None

    def _set_entries(self, entries: dict[str, Entry]) -> None:
        for name, entry in sorted(entries.items()):
            if self.record.entries.get(name) != entry:
                self._report(name, entry)
        self.record.entries = entries

    def _write(self) -> None:
        """Write the record. Its modification time is that of the last scan."""
        path, content = self._node / RECORD_FILE, msgspec.json.encode(self.record)
        if content == self._written and path.exists():
            path.touch()
            return
        path.with_suffix(".new").write_bytes(content)
        path.with_suffix(".new").replace(path)
        self._written = content


def _model_of(path: Path) -> str:
    return path.name if path.is_dir() else path.stem


def _files_of(path: Path) -> list[Path]:
    """The files that make up the model. Raises InvalidArgument, OSError."""
    if is_misnamed(path):  # such as iris.bak beside iris.pkl
        raise InvalidArgument(f"{path} may be a backup: to serve it, give it the suffix {true_suffix(path)}")
    found = find_model(path)
    check_label("model", _model_of(path))
    files = [file.path for file in found.files if file.path is not None]
    # A kind may send another requirements.txt in place of the user's.
    return [
        *files,
        *(own for own in (path / "requirements.txt", path.with_suffix(".requirements.txt")) if own.is_file()),
    ]


def _stamps(folder: Path) -> dict[str, Stamp]:
    """The stamp of each entry that is not hidden. Raises OSError."""
    stamps = {}
    for path in sorted(folder.iterdir()):
        if not path.name.startswith(".") and path.name != "__pycache__" and path.name.isprintable():
            try:
                stamps[path.name] = _stamp(islice(walk(path), FILES_MAX + 1) if path.is_dir() else [path])
            except OSError, InvalidArgument:  # a part has just gone, or is unreadable: `find_model` reports it
                stamps[path.name] = ()
    return stamps


def _stamp(files: Iterable[Path]) -> Stamp:
    found = []
    for path in files:
        with suppress(OSError):  # it has just gone, which the next scan sees
            status = path.stat()
            found.append((str(path), status.st_size, status.st_mtime_ns))
    return tuple(sorted(found))


def _is_unfinished(name: str, stamp: Stamp, written: set[str]) -> bool:
    return name.endswith(UNFINISHED) or any(path in written or path.endswith(UNFINISHED) for path, _, _ in stamp)


def _open_for_writing(folder: Path) -> set[str]:
    """The files below `folder` that processes of this machine write, as far as they can be seen."""
    found = set()
    for process in filter(str.isdecimal, os.listdir("/proc") if os.path.isdir("/proc") else ()):
        with suppress(OSError):  # it is another user's, or has ended
            for link in os.scandir(f"/proc/{process}/fd"):
                with suppress(OSError):  # closed meanwhile
                    path = os.readlink(link)
                    if path.startswith(f"{folder}/") and link.stat(follow_symlinks=False).st_mode & 0o200:
                        found.add(path)
    return found


async def _watch(folder: Path, node: Path) -> None:
    """Watch until standard input closes, which happens when the node exits."""

    async def deploy(model: str, path: Path) -> None:
        async with await connect_async(node) as cluster:
            try:
                await cluster.deploy(
                    model,
                    Resolved(path, is_unattended=True),
                    told=lambda text: _print({"model": model, "state": "note", "why": text}),
                )
            except Conflict:  # a node's ModelStopped arrives as this class
                await config_for_deploy(cluster, model)
                raise

    def report(name: str, entry: Entry) -> None:
        _print({"path": str(folder / name), **msgspec.structs.asdict(entry)})

    asyncio.get_running_loop().add_reader(0, os._exit, 0)  # threads may be reading gigabytes
    watched = ModelFolder(folder, node, deploy, report)
    while True:
        await watched.scan(time.monotonic())
        await asyncio.sleep(SCAN_S)


def _print(line: Mapping[str, str]) -> None:
    sys.stdout.buffer.write(msgspec.json.encode({key: text[:2000] for key, text in line.items()}) + b"\n")
    sys.stdout.buffer.flush()


if __name__ == "__main__":
    asyncio.run(_watch(Path(sys.argv[1]).resolve(), Path(sys.argv[2])))
