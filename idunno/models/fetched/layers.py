"""Puts fetched files into an image, as layers below those of its code.

A worker unpacks a layer again when one below it changes. So the fetched layers lie above the large
layers, which seldom change, and below the small last ones. The image's own files always win."""

from __future__ import annotations

import hashlib
import json
import posixpath
from collections.abc import Sequence
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Final

from idunno.base.errors import InvalidArgument
from idunno.models.fetched.archives import Added, Archive, write_archive
from idunno.models.fetched.fitting import Misfit
from idunno.models.fetched.record import Index
from idunno.models.fetched.selection import folders_above, is_within
from idunno.models.images.config import ImageConfig, check_size, decode
from idunno.models.images.image import SavedImage

CODE_BYTES_MAX: Final = 50 * 10**6
"""The last layers count as code, up to this size in all."""
PATHS_MAX: Final = 2_000_000
"""An image with PyTorch and CUDA has about 50,000."""
_WHITEOUT: Final = ".wh."
_OPAQUE: Final = ".wh..wh..opq"


@dataclass(slots=True)
class LayerPaths:
    """What one layer does to the file system. Paths are as in Added."""

    files: dict[str, int] = field(default_factory=dict)  # all but folders, with their bytes
    folders: dict[str, Added] = field(default_factory=dict)
    removed: set[str] = field(default_factory=set)  # with all below them, from the lower layers


def read_paths(image: SavedImage) -> list[LayerPaths]:
    """Of each layer, from the lowest up. Raises InvalidArgument, OSError."""
    by_digest, count = {}, 0
    with image.open() as reader:
        for layer in image.layers:
            paths = by_digest[layer.digest] = LayerPaths()
            for header in reader.headers(layer) if layer.size else ():
                if (count := count + 1) > PATHS_MAX:
                    raise InvalidArgument(f"the image has more than {PATHS_MAX:,} files: make it smaller")
                path = normal_path(header.name)
                folder, name = posixpath.split(path)
                if name == _OPAQUE:
                    paths.removed.add(folder)
                elif name.startswith(_WHITEOUT):
                    paths.removed.add(posixpath.join(folder, name.removeprefix(_WHITEOUT)))
                elif header.isdir():
                    paths.folders[path] = Added(path, mode=header.mode, owner=(header.uid, header.gid))
                else:
                    paths.files[path] = header.size
    return [by_digest[digest] for digest in digests_of(image.config_bytes)]


def normal_path(path: str) -> str:
    return posixpath.normpath(f"/{path}").lstrip("/")


def digests_of(config: bytes) -> list[str]:
    return decode(config, ImageConfig, "its configuration").layers()


def merged(layers: Sequence[LayerPaths]) -> LayerPaths:
    """The file system that they make together."""
    whole = LayerPaths()
    for layer in reversed(layers):
        for path, size in layer.files.items():
            if path not in whole.folders and not is_within(path, whole.removed):
                whole.files.setdefault(path, size)
        for path, folder in layer.folders.items():
            if path not in whole.files and not is_within(path, whole.removed):
                whole.folders.setdefault(path, folder)
        whole.removed |= layer.removed
    return whole


def with_fetched_layers(
    image: SavedImage, layers: Sequence[LayerPaths], index: Index, scratch: Path
) -> tuple[SavedImage, Archive]:
    """The image with a new configuration, and one more layer, which gives the image's folders their
    owners and modes back. Raises Misfit, InvalidArgument, OSError."""
    check_size(image.size + index.size)
    whole = merged(layers)
    folders = {folder for path in index.files for folder in folders_above(path)}
    if replaced := (folders & whole.files.keys()) | (index.files.keys() & whole.folders.keys()):
        raise Misfit(f"the image now has another kind of file at /{min(replaced)}")
    position = _position(layers, {*folders, *index.files}, index.files.keys() & whole.files.keys())
    restoring = write_archive([whole.folders[path] for path in folders if path in whole.folders], scratch)
    config = _config_with(image.config_bytes, position, [*index.archives, restoring.digest])
    digests_of(config)  # it checks their number
    return replace(image, id=hashlib.sha256(config).hexdigest(), config_bytes=config), restoring


def _position(layers: Sequence[LayerPaths], fetched: set[str], in_both: set[str]) -> int:
    """The number of layers below the fetched ones."""
    position, code_bytes, hidden = len(layers), 0, set(in_both)
    while position > 0:
        layer = layers[position - 1]
        code_bytes += sum(layer.files.values())
        is_code = code_bytes <= CODE_BYTES_MAX and position > 1
        if not layer.removed.isdisjoint(fetched) or not (is_code or hidden):
            break
        hidden -= layer.files.keys()
        position -= 1
    if hidden:
        raise Misfit(f"they would hide the image's own /{min(hidden)}")
    return position


def _config_with(content: bytes, position: int, digests: Sequence[str]) -> bytes:
    config = json.loads(content)
    config["rootfs"]["diff_ids"][position:position] = [f"sha256:{digest}" for digest in digests]
    config.pop("history", None)  # it is optional, and would have to list each layer
    return json.dumps(config).encode()
