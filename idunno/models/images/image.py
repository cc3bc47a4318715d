"""An image on the client's machine, whose layers are read only when they are needed."""

from __future__ import annotations

import hashlib
import tarfile
from collections.abc import Callable, Generator, Iterator, Mapping, Sequence
from contextlib import AbstractContextManager
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final, Protocol, TypeAlias

import msgspec

from idunno.models.images.config import ImageConfig, RunConfig, decode

PIECE_BYTES: Final = 1024 * 1024
HUB_FOLDER: Final = rb"models--[\w.-]+/"
"""The pattern of a model's folder in the cache of the Hugging Face Hub."""


class Layer(msgspec.Struct, frozen=True):
    """A layer's metadata. A version stores it at LAYER_LIST_PATH, for the next deploy."""

    digest: str  # the SHA-256 of its uncompressed content, in hex
    size: int  # of that content
    has_hub_cache: bool = False
    blob: str = ""  # the digest that names it in an archive, where it may be compressed


KnownLayers: TypeAlias = Mapping[str, Layer]
"""Layers that the cluster has from this user, by digest. A deploy does not need their content."""


class LayerReader(Protocol):
    """The contents of an image's layers. Its methods block, and raise InvalidArgument, OSError."""

    def pieces(self, layer: Layer) -> Generator[bytes]:
        """The uncompressed content. If it does not match the digest, the error is raised in place
        of its end, so a put of it is never committed."""

    def headers(self, layer: Layer) -> Iterator[tarfile.TarInfo]:
        """Those of the files in a layer that has any bytes."""


Opener: TypeAlias = Callable[[], AbstractContextManager[LayerReader]]


@dataclass(frozen=True, slots=True)
class SavedImage:
    """An image in an archive or an engine's store, where it must stay until it is uploaded."""

    id: str  # the SHA-256 of `config_bytes`, in hex
    architecture: str
    os: str
    config: RunConfig = field(repr=False)
    config_bytes: bytes = field(repr=False)
    layers: tuple[Layer, ...]  # each once, in the order in which they are read fastest
    open: Opener = field(repr=False)
    export: Path | None = None  # its archive, if that is deleted after the upload
    base_record: bytes = field(default=b"", repr=False)  # its version stores this at BASE_RECORD_PATH

    @classmethod
    def of(cls, config_bytes: bytes, layers: Sequence[Layer], opener: Opener) -> SavedImage:
        config = decode(config_bytes, ImageConfig, "its configuration")
        image_id, run_config = hashlib.sha256(config_bytes).hexdigest(), config.config or RunConfig()
        return cls(image_id, config.architecture, config.os, run_config, config_bytes, tuple(layers), opener)

    @property
    def size(self) -> int:
        """The bytes of its layers, uncompressed."""
        return sum(layer.size for layer in self.layers)

    @property
    def has_hub_cache(self) -> bool:
        return any(layer.has_hub_cache for layer in self.layers)
