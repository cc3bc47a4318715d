"""Finds the files that a version changes or adds, and that the app has changed too (decision 124).

Rule 1: Layers that both versions have are read only for a file that the app has changed.
Rule 2: The app's files may be very many, so only the helper lists them.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Collection, Sequence
from contextlib import aclosing
from functools import partial
from typing import Final, NamedTuple

from idunno.coordinator.state_machine.schema.records import Block, ModelFile
from idunno.ipc.control import WORKING_FOLDER
from idunno.models.images.config import DOCUMENT_BYTES_MAX, ImageConfig, RunConfig, decode
from idunno.models.kinds.files import ENTRY
from idunno.models.kinds.launch import Launch, launch_in
from idunno.sandbox.kept.names import Bases, below
from idunno.sandbox.kept.resets import plain
from idunno.sdfs.client.file_client import FileClient, appending_to
from idunno.worker.images.versions import read_image
from idunno.worker.storage.helper import Helper, helper_for
from idunno.worker.storage.model_files import is_fetched
from idunno.worker.storage.stored_files import TRANSFER_S
from idunno.worker.volumes.holding import Holding
from idunno.worker.volumes.layers import Archive, Content, Folder, Layer, Reader, relative, visible, whole

NAME_BYTES_AT_ONCE: Final = 50_000
"""The helper's response must fit into its buffer, also with every byte escaped."""
_ACCOUNTS: Final = "etc/passwd"


class Shipped(NamedTuple):
    """The files of a version."""

    layers: Sequence[Layer]  # from the lowest up
    bases: Bases


async def conflicts_of(holding: Holding, old: Sequence[ModelFile], new: Sequence[ModelFile]) -> list[str]:
    """Their names, for two versions' files. Raises IdunnoError."""
    store, declared = holding.node.files, holding.machine.configs.of(holding.model).volumes
    reader = Reader(partial(_fetch, store))
    async with helper_for(holding.folder.path) as helper:
        shipped = partial(_shipped, store, reader, needs_home=await helper.call("has_changed_home"))
        return await find_conflicts(await shipped(old), await shipped(new), declared, helper, reader)


async def find_conflicts(old: Shipped, new: Shipped, declared: Sequence[str], app: Helper, reader: Reader) -> list[str]:
    """`declared`: the paths of the volume. Raises IdunnoError."""
    hidden = await _hidden_files(_from_first_change(old, new), declared, app, reader)
    earlier = await _contents(old, hidden, reader)
    found = set()
    for name, (hider, content) in hidden.items():
        if name in earlier and await reader.are_equal(earlier[name], content):
            continue
        own = await app.call("kept_digest", name, content.size)
        if not own or own != await reader.digest(content):
            found.add(hider)
    return sorted(found)


def _from_first_change(old: Shipped, new: Shipped) -> Shipped:
    """The new version, without the layers at its bottom that the old one has too."""
    shared = {layer.identity for layer in old.layers} if old.bases == new.bases else set()
    first = next((at for at, layer in enumerate(new.layers) if layer.identity not in shared), len(new.layers))
    return new._replace(layers=new.layers[first:])


async def _hidden_files(
    version: Shipped, declared: Sequence[str], app: Helper, reader: Reader
) -> dict[str, tuple[str, Content]]:
    """By name: the app's own file that is in its place, and its content."""
    hidden: dict[str, tuple[str, Content]] = {}
    async for batch in _batches(version, declared, reader):
        for name, hider in await app.call("hiding", list(batch)):
            hidden.setdefault(name, (hider, batch[name]))
    return hidden


async def _batches(version: Shipped, declared: Sequence[str], reader: Reader) -> AsyncIterator[dict[str, Content]]:
    places = [path for path in map(version.bases.path_of_declared, declared) if path]
    batch, size = dict[str, Content](), 0
    async for path, content in visible(version.layers, reader):
        if all(below(path, place) is None for place in places):
            batch.setdefault(plain(version.bases.name_of(path)), content)
            size += len(path.encode(errors="replace")) + 16
        if size > NAME_BYTES_AT_ONCE:
            yield batch
            batch, size = {}, 0
    yield batch


async def _contents(version: Shipped, names: Collection[str], reader: Reader) -> dict[str, Content]:
    """Those of the names that the version has."""
    name_at = {path: name for name in names if (path := version.bases.path_of(name)) is not None}
    return {name_at[path]: content for path, content in (await _find(version.layers, name_at, reader)).items()}


async def _find(layers: Sequence[Layer], paths: Collection[str], reader: Reader) -> dict[str, Content]:
    """It reads no further than it must."""
    found: dict[str, Content] = {}
    async with aclosing(visible(layers if paths else (), reader)) as files:
        async for path, content in files:
            if path in paths:
                found.setdefault(path, content)
            if len(found) == len(paths):
                break
    return found


# -- where a version has its files -----------------------------------------------------------------


async def _shipped(store: FileClient, reader: Reader, files: Sequence[ModelFile], *, needs_home: bool) -> Shipped:
    entry = next((file for file in files if file.path == ENTRY and file.size <= DOCUMENT_BYTES_MAX), None)
    launch = Launch() if entry is None else launch_in(await reader.read(whole(entry)))
    if launch.container is None:
        return in_sandbox([file for file in files if not is_fetched(file)], launch.directory)
    image = await read_image(store, files, launch.container.architecture)
    layers = [Archive(image.files[layer]) for layer in image.layers]
    config = decode(image.config_bytes, ImageConfig, "its configuration").config or RunConfig()
    home = await home_of(layers, config, reader) if needs_home else None
    return Shipped(layers, Bases(relative(config.working_dir or "/"), home, in_container=True))


def in_sandbox(files: Sequence[ModelFile], directory: str) -> Shipped:
    return Shipped([Folder(files)], Bases(relative(f"{WORKING_FOLDER}/{directory}"), ""))


async def home_of(layers: Sequence[Layer], config: RunConfig, reader: Reader) -> str | None:
    """That of an image's user; None if it has none."""
    if homes := [one.removeprefix("HOME=") for one in config.env or () if one.startswith("HOME=")]:
        return relative(homes[-1])
    user = (config.user or "0").partition(":")[0] or "0"
    accounts = (await _find(layers, [_ACCOUNTS], reader)).get(_ACCOUNTS, Content())
    table = await reader.read(accounts._replace(size=min(accounts.size, DOCUMENT_BYTES_MAX)))
    rows = (line.split(":") for line in table.decode(errors="replace").splitlines())
    return next((relative(row[5]) for row in rows if len(row) >= 6 and row[5] and user in (row[0], row[2])), None)


async def _fetch(store: FileClient, block: Block) -> bytes:
    content = bytearray()
    await store.fetch([block], appending_to(content), what="a file of the version", timeout_s=TRANSFER_S)
    return bytes(content)
