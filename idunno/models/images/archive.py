"""Reads and verifies the archive of `docker save` or `podman save`, in bounded memory."""

from __future__ import annotations

import gzip
import hashlib
import re
import tarfile
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from pathlib import Path
from typing import IO, Final, NamedTuple, cast

from idunno.base.errors import InvalidArgument
from idunno.base.tasks import stop_if_cancelled
from idunno.models.hosted.containers import own_architecture
from idunno.models.images.config import RunConfig, check_layer_size, check_size, damaged
from idunno.models.images.manifests import Listed, choose_image
from idunno.models.images.tar_files import Contents, Member, MemberReader, open_tar, reporting_damage

PIECE_BYTES: Final = 1024 * 1024
_HUB_FOLDER: Final = re.compile(rb"models--[\w.-]+/\0")
"""A model's folder in the cache of the Hugging Face Hub, as a tar header names it."""


class Layer(NamedTuple):
    """A layer in an archive. Layers sort by their position in it."""

    member: Member
    digest: str  # the SHA-256 of its uncompressed content, in hex
    size: int = 0  # of that content, once it is verified


@dataclass(frozen=True, slots=True)
class SavedImage:
    """An image in an archive, which must exist until the layers are stored."""

    path: Path
    id: str  # the SHA-256 of `config_bytes`, in hex
    architecture: str
    os: str
    config: RunConfig = field(repr=False)
    config_bytes: bytes = field(repr=False)
    layers: tuple[Layer, ...]  # from the lowest up; a repeated one is listed once
    has_hub_cache: bool = False

    @property
    def size(self) -> int:
        """The bytes of its layers, uncompressed."""
        return sum(layer.size for layer in self.layers)


def read_archive(path: Path, architecture: str = "") -> SavedImage:
    """The image in the file, which is read to its end to verify it. `architecture` only chooses
    among several platforms; by default it is this machine's. Raises InvalidArgument, OSError."""
    with opened(path) as tar:
        contents = Contents(tar)
        image = choose_image(contents, architecture or own_architecture())
        layers, has_hub_cache = _verified_layers(tar, contents, image)
    config, image_id = image.config, hashlib.sha256(image.config_bytes).hexdigest()
    run_config = config.config or RunConfig()
    return SavedImage(
        path, image_id, config.architecture, config.os, run_config, image.config_bytes, layers, has_hub_cache
    )


@contextmanager
def opened(path: Path) -> Iterator[IO[bytes]]:
    """As `open_tar`, with the file's name in each refusal."""
    try:
        with open_tar(path) as tar:
            yield tar
    except InvalidArgument as error:
        raise InvalidArgument(f"{path}: {error}") from None


def layer_pieces(tar: IO[bytes], layer: Layer, piece_bytes: int = PIECE_BYTES) -> Iterator[bytes]:
    """The uncompressed content. If it does not match the digest, InvalidArgument is raised in place
    of its end, so a put of it is never committed."""
    hasher = hashlib.sha256()
    with reporting_damage(), _decompressed(tar, layer.member) as content:
        while piece := _read(content, piece_bytes):
            stop_if_cancelled()
            hasher.update(piece)
            yield piece
    if hasher.hexdigest() != layer.digest:
        raise damaged(f"layer {layer.digest[:12]} does not match its digest")


def layer_headers(tar: IO[bytes], layer: Layer) -> Iterator[tarfile.TarInfo]:
    """Those of the files in it. Raises InvalidArgument, OSError."""
    if not layer.member.size:
        return
    with reporting_damage(), _decompressed(tar, layer.member) as content:
        if layer.member.compression:
            members = tarfile.open(fileobj=content, mode="r|", encoding="utf-8")  # noqa: SIM115
        else:  # it seeks past the contents
            members = tarfile.TarFile(fileobj=tar, encoding="utf-8")
        for header in members:
            stop_if_cancelled()
            if not layer.member.compression and header.offset >= layer.member.offset + layer.member.size:
                return  # the layer has no end marker
            yield header


def _verified_layers(tar: IO[bytes], contents: Contents, image: Listed) -> tuple[tuple[Layer, ...], bool]:
    """Also returns `has_hub_cache`, which would otherwise cost a pass of its own."""
    names = dict(zip(image.config.layers(), image.layers, strict=True))
    layers = tuple(Layer(contents.member(name), digest) for digest, name in names.items())
    for layer in layers:
        check_layer_size(layer.member.size)  # before minutes of hashing
        if layer.member.compression not in ("", "gzip", "zstd"):
            raise InvalidArgument(
                f"a layer is compressed with {layer.member.compression}: load the image into Podman, and save it again"
            )
    sizes, has_hub_cache = dict.fromkeys(layers, 0), False
    for layer in sorted(layers):
        for piece in layer_pieces(tar, layer):
            sizes[layer] += len(piece)
            check_layer_size(sizes[layer])
            check_size(sum(sizes.values()))
            has_hub_cache |= b"/models--" in piece and bool(_HUB_FOLDER.search(piece))
    return tuple(layer._replace(size=size) for layer, size in sizes.items()), has_hub_cache


def _decompressed(tar: IO[bytes], member: Member) -> IO[bytes]:
    content = MemberReader(tar, member)
    if member.compression == "zstd":
        import pyarrow

        return cast(IO[bytes], pyarrow.CompressedInputStream(pyarrow.PythonFile(content, "r"), "zstd"))
    return cast(IO[bytes], gzip.GzipFile(fileobj=content, mode="rb") if member.compression else content)


def _read(content: IO[bytes], size: int) -> bytes:
    try:
        return content.read(size)
    except OSError as error:
        if error.errno:  # the disk's error, not a decoder's
            raise
        raise damaged(str(error)) from None
