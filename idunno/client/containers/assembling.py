"""Makes an image without an engine: the serving version's base, and new layers with the project."""

from __future__ import annotations

import json
import re
import tarfile
from collections.abc import Generator, Iterator, Mapping, Sequence
from contextlib import nullcontext
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Final

import msgspec
from msgspec.structs import replace as replace_fields

from idunno.base.errors import InvalidArgument
from idunno.client.containers.base_record import BaseRecord
from idunno.client.containers.project_layers import code_members, content_key, named_members
from idunno.models.fetched.archives import Added, header_of, write_archive
from idunno.models.images.config import check_layer_size, check_size
from idunno.models.images.image import HUB_FOLDER, PIECE_BYTES, Layer, SavedImage
from idunno.planner.builds.context import BuildContext
from idunno.planner.dockerfiles.parts import Parts

_HUB_FOLDER: Final = re.compile(f"/{HUB_FOLDER.decode()}")


@dataclass(frozen=True, slots=True)
class StoredBase:
    """What a new image can keep of the serving version's."""

    version: int
    record: BaseRecord
    config_bytes: bytes = field(repr=False)
    kept: Sequence[Layer]  # the base with any fetched files, from the lowest up
    data: Mapping[str, Layer]  # by their `content_key`
    small: Mapping[str, bytes] = field(repr=False)  # the layers that an upload cannot reuse, by digest


@dataclass(slots=True)
class _Contents:
    """The LayerReader of an assembled image. The cluster has the layers that this lacks."""

    small: Mapping[str, bytes]
    files: dict[str, Path] = field(default_factory=dict)
    members: dict[str, Sequence[Added]] = field(default_factory=dict)  # of the project's layers

    def pieces(self, layer: Layer) -> Generator[bytes]:
        if layer.digest in self.small:
            yield self.small[layer.digest]
            return
        if layer.digest not in self.files:
            raise InvalidArgument(f"the cluster no longer has layer {layer.digest[:12]}: deploy again")
        with self.files[layer.digest].open("rb") as file:
            while piece := file.read(PIECE_BYTES):
                yield piece

    def headers(self, layer: Layer) -> Iterator[tarfile.TarInfo]:
        """Only the project's: the base and the fetched files were compared at their build."""
        return map(header_of, self.members.get(layer.digest, ()))


def assemble(stored: StoredBase, parts: Parts, context: BuildContext, scratch: Path) -> SavedImage:
    """It lasts as long as `scratch`. Raises InvalidArgument, OSError."""
    contents = _Contents(stored.small)

    def layer_of(members: Sequence[Added], known: Layer | None = None) -> Layer:
        if known is None:
            check_layer_size(sum(one.size for one in members))
            archive = write_archive(members, scratch)
            contents.files[archive.digest] = archive.path
            known = Layer(archive.digest, archive.path.stat().st_size)
        contents.members[known.digest] = members
        return replace_fields(known, has_hub_cache=any(_HUB_FOLDER.search(one.path) for one in members))

    data = {}
    for names in parts.data:
        members = named_members(context, names)
        key = content_key(members)
        data[key] = layer_of(members, stored.data.get(key))
    above = [*data.values(), layer_of(code_members(context, parts.code))]
    if context.has_changed():
        raise InvalidArgument(f"{context.root} has changed while it was read: run the command again")

    layers = [*stored.kept, *above]
    distinct = list({layer.digest: layer for layer in layers}.values())
    image = SavedImage.of(_config_with(stored.config_bytes, layers), distinct, lambda: nullcontext(contents))
    check_size(image.size)
    digests = {key: layer.digest for key, layer in data.items()}
    record = replace_fields(stored.record, above=[layer.digest for layer in above], data=digests)
    return replace(image, base_record=msgspec.json.encode(record))


def _config_with(content: bytes, layers: Sequence[Layer]) -> bytes:
    config = json.loads(content)
    config["rootfs"]["diff_ids"] = [f"sha256:{layer.digest}" for layer in layers]
    config.pop("history", None)  # it is optional, and would have to list each layer
    return json.dumps(config).encode()
