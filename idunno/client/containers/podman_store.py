"""Reads an image in place from the overlay store of this machine's Podman, so nothing is exported.

The store's layout is not a documented interface. So all content is verified against the image's id,
and a store that looks different is left to `podman save`."""

from __future__ import annotations

import gzip
import hashlib
import os
import re
import select
import subprocess
import sys
import tarfile
import tempfile
import zlib
from base64 import b64encode
from collections.abc import Generator, Iterator, Mapping, Sequence
from contextlib import nullcontext, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import IO, Final, NamedTuple, cast

import msgspec

from idunno.base.errors import InvalidArgument
from idunno.base.ids import without_login
from idunno.base.tasks import stop_if_cancelled
from idunno.base.text import one_line
from idunno.client.containers import tar_split
from idunno.client.containers.engine import PODMAN
from idunno.models.images.config import ImageConfig, check_layer_size, check_size, decode
from idunno.models.images.image import HUB_FOLDER, PIECE_BYTES, KnownLayers, Layer, SavedImage
from idunno.models.images.tar_files import reporting_damage

CANCEL_CHECK_MS: Final = 200
_HUB_FOLDER: Final = re.compile(HUB_FOLDER + b'"')


class _Record(msgspec.Struct, rename="kebab"):
    """An entry of layers.json. A partially pulled layer has no digest or size."""

    id: str
    diff_digest: str = ""
    diff_size: int = -1


class _Unpacked(NamedTuple):
    """A layer in a store."""

    files: Path
    index_file: Path
    size: int


def read_store(store: Path, image: str, folders: Sequence[Path], known: KnownLayers) -> SavedImage | None:
    """`folders`: STORE/overlay/ID/diff of each layer, maybe in additional stores. None if the image
    must be exported. Raises InvalidArgument."""
    folders = [folder for folder in folders if folder.match("*/overlay/*/diff")]
    try:
        content = _config_of(image, {store, *(folder.parents[2] for folder in folders)})
        unpacked = _unpacked_in(folders)
        digests = dict.fromkeys(decode(content, ImageConfig, "its configuration").layers())
        if not digests.keys() <= unpacked.keys():
            return None
        layers = [known.get(digest) or _described(digest, unpacked[digest]) for digest in digests]
    except OSError, EOFError, zlib.error, msgspec.MsgspecError:
        return None
    check_size(sum(layer.size for layer in layers))
    return SavedImage.of(content, layers, lambda: nullcontext(_StoreReader(unpacked)))


def _config_of(image: str, stores: set[Path]) -> bytes:
    name = "=" + b64encode(f"sha256:{image}".encode()).decode()
    for store in stores:
        path = store / "overlay-images" / image / name
        if path.exists() and hashlib.sha256(content := path.read_bytes()).hexdigest() == image:
            return content
    raise FileNotFoundError(name)


def _unpacked_in(folders: Sequence[Path]) -> dict[str, _Unpacked]:
    """Those that can be reassembled, by digest. With composefs, files have other names."""
    unpacked = {}
    for store in {folder.parents[2] for folder in folders}:
        records = msgspec.json.decode((store / "overlay-layers/layers.json").read_bytes(), type=list[_Record])
        for record in records:
            files, index = store / f"overlay/{record.id}/diff", store / f"overlay-layers/{record.id}.tar-split.gz"
            is_whole = files in folders and record.diff_size >= 0 and os.access(index, os.R_OK)
            if is_whole and not files.with_name("composefs-data").exists():
                unpacked[record.diff_digest.removeprefix("sha256:")] = _Unpacked(files, index, record.diff_size)
    return unpacked


def _described(digest: str, unpacked: _Unpacked) -> Layer:
    check_layer_size(unpacked.size)
    with gzip.open(unpacked.index_file) as lines:
        return Layer(digest, unpacked.size, has_hub_cache=any(map(_HUB_FOLDER.search, lines)))


@dataclass(frozen=True, slots=True)
class _StoreReader:
    """The LayerReader of an image in the store."""

    unpacked: Mapping[str, _Unpacked]

    def pieces(self, layer: Layer) -> Generator[bytes]:
        unpacked, hasher = self.unpacked[layer.digest], hashlib.sha256()
        as_owner = [PODMAN, "unshare"] if os.geteuid() else []  # files may belong to subordinate ids
        words = [
            *as_owner,
            sys.executable,
            "-I",
            "-S",
            tar_split.__file__,
            str(unpacked.index_file),
            str(unpacked.files),
        ]
        with tempfile.TemporaryFile() as errors:
            for piece in _output_of(words, errors):
                hasher.update(piece)
                yield piece
            if hasher.hexdigest() != layer.digest:
                errors.seek(0)
                said = errors.read().decode(errors="replace").splitlines()
                why = one_line(said[-1], characters_max=300) if said else "it does not match its digest"
                raise InvalidArgument(
                    f"layer {layer.digest[:12]} cannot be read from Podman's store ({why}): remove the image and "
                    "deploy again, or deploy the file of `podman save` as image:./FILE"
                )

    def headers(self, layer: Layer) -> Iterator[tarfile.TarInfo]:
        reader = tar_split.HeaderReader(self.unpacked[layer.digest].index_file)
        with reporting_damage():
            for header in tarfile.TarFile(fileobj=cast(IO[bytes], reader), encoding="utf-8"):
                stop_if_cancelled()
                yield header


def _output_of(words: Sequence[str], errors: IO[bytes]) -> Iterator[bytes]:
    import fcntl  # Windows has none, and no local store

    pipe, nothing = subprocess.PIPE, subprocess.DEVNULL
    with subprocess.Popen(words, stdin=nothing, stdout=pipe, stderr=errors, env=without_login()) as process:
        assert process.stdout is not None
        try:
            with suppress(PermissionError):  # the user's pipes are at their limit, and a small one is only slower
                fcntl.fcntl(process.stdout, fcntl.F_SETPIPE_SZ, PIECE_BYTES)
            while piece := _read(process.stdout.fileno()):
                yield piece
        finally:
            process.kill()  # Podman's child ends with the pipe


def _read(pipe: int) -> bytes:
    """It waits until the caller of `in_thread` is cancelled, as at the deadline of a put."""
    readable = select.poll()
    readable.register(pipe, select.POLLIN)
    while True:
        stop_if_cancelled()
        if readable.poll(CANCEL_CHECK_MS):
            return os.read(pipe, PIECE_BYTES)
