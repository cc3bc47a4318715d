"""Reads and verifies the archive of `docker save` or `podman save`, in bounded memory."""

from __future__ import annotations

import gzip
import hashlib
import re
import tarfile
from collections.abc import Generator, Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import IO, Final, cast

from msgspec.structs import replace

from idunno.base.errors import InvalidArgument
from idunno.base.tasks import stop_if_cancelled
from idunno.models.hosted.containers import own_architecture
from idunno.models.images.config import check_layer_size, check_size, damaged
from idunno.models.images.image import HUB_FOLDER, PIECE_BYTES, KnownLayers, Layer, SavedImage
from idunno.models.images.manifests import choose_image, digest_in
from idunno.models.images.tar_files import Contents, Member, MemberReader, open_tar, reporting_damage

_HUB_FOLDER: Final = re.compile(HUB_FOLDER + b"\0")


def read_archive(path: Path, architecture: str = "", known: KnownLayers | None = None) -> SavedImage:
    """The image in the file, whose layers are verified unless they are known. `architecture` only
    chooses among several platforms; by default it is this machine's. Raises InvalidArgument,
    OSError."""
    with _opened(path) as tar:
        contents = Contents(tar)
        image = choose_image(contents, architecture or own_architecture())
        names = dict(zip(image.config.layers(), image.layers, strict=True))
        members = {digest: _checked(contents.member(name)) for digest, name in names.items()}
        layers = []
        for digest in sorted(members, key=members.__getitem__):
            layer = known[digest] if known and digest in known else _verified(tar, members[digest], digest)
            layers.append(replace(layer, blob=digest_in(names[digest])))
            check_size(sum(one.size for one in layers))
    return SavedImage.of(image.config_bytes, layers, partial(_reader, path, members))


@dataclass(frozen=True, slots=True)
class _ArchiveReader:
    """The LayerReader of an archive."""

    tar: IO[bytes]
    members: Mapping[str, Member]  # by the layer's digest

    def _member(self, layer: Layer) -> Member:
        member = self.members[layer.digest]
        if layer.size and not member.size:
            raise InvalidArgument(
                f"layer {layer.digest[:12]} was not exported, and the serving version has changed since: deploy again"
            )
        return member

    def pieces(self, layer: Layer) -> Generator[bytes]:
        return _pieces(self.tar, self._member(layer), layer.digest)

    def headers(self, layer: Layer) -> Iterator[tarfile.TarInfo]:
        member = self._member(layer)
        with reporting_damage(), _decompressed(self.tar, member) as content:
            if member.compression:
                headers = tarfile.open(fileobj=content, mode="r|", encoding="utf-8")  # noqa: SIM115
            else:  # it seeks past the contents
                headers = tarfile.TarFile(fileobj=self.tar, encoding="utf-8")
            for header in headers:
                stop_if_cancelled()
                if not member.compression and header.offset >= member.offset + member.size:
                    return  # the layer has no end marker
                yield header


@contextmanager
def _reader(path: Path, members: Mapping[str, Member]) -> Iterator[_ArchiveReader]:
    with _opened(path) as tar:
        yield _ArchiveReader(tar, members)


@contextmanager
def _opened(path: Path) -> Iterator[IO[bytes]]:
    """As `open_tar`, with the file's name in each refusal."""
    try:
        with open_tar(path) as tar:
            yield tar
    except InvalidArgument as error:
        raise InvalidArgument(f"{path}: {error}") from None


def _pieces(tar: IO[bytes], member: Member, digest: str) -> Generator[bytes]:
    hasher = hashlib.sha256()
    with reporting_damage(), _decompressed(tar, member) as content:
        while piece := _read(content, PIECE_BYTES):
            stop_if_cancelled()
            hasher.update(piece)
            yield piece
    if hasher.hexdigest() != digest:
        raise damaged(f"layer {digest[:12]} does not match its digest")


def _checked(member: Member) -> Member:
    check_layer_size(member.size)  # before minutes of hashing
    if member.compression not in ("", "gzip", "zstd"):
        raise InvalidArgument(
            f"a layer is compressed with {member.compression}: load the image into Podman, and save it again"
        )
    return member


def _verified(tar: IO[bytes], member: Member, digest: str) -> Layer:
    size, has_hub_cache = 0, False
    for piece in _pieces(tar, member, digest):
        size += len(piece)
        check_layer_size(size)
        has_hub_cache |= b"/models--" in piece and bool(_HUB_FOLDER.search(piece))
    return Layer(digest, size, has_hub_cache)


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
