"""An image's configuration, and the limits of an image. Clients and workers both check these."""

from __future__ import annotations

import re
from typing import Final, TypeVar

import msgspec

from idunno.base.errors import InvalidArgument
from idunno.base.text import one_line

IMAGE_BYTES_MAX: Final = 64 * 10**9
"""Of all layers, uncompressed. A worker gets their block ids, with those of fetched files, in one
response."""
LAYER_BYTES_MAX: Final = 32 * 2**30
"""A layer is one file of the store."""
LARGE_IMAGES_SINCE: Final = 10
"""The state machine version from which every node takes an image of more than 32 GB."""
SLOW_BYTES_PER_S: Final = 2 * 10**6
"""An upload from a home or an office may be this slow."""
LAYERS_MAX: Final = 128
"""Docker builds no more, and an overlay mount takes about as many."""
DOCUMENT_BYTES_MAX: Final = 4 * 10**6
"""Of a manifest or a configuration. Podman reads no larger ones."""
COMPRESSIONS: Final = {b"\x1f\x8b": "gzip", b"\x28\xb5\x2f\xfd": "zstd", b"BZh": "bzip2", b"\xfd7zXZ\x00": "xz"}
"""Those that Podman recognises, by their first bytes."""

T = TypeVar("T")


class RunConfig(msgspec.Struct, frozen=True, rename="pascal"):
    """How the image's containers start. Engines write null for what is empty."""

    entrypoint: list[str] | None = None
    cmd: list[str] | None = None
    env: list[str] | None = None
    exposed_ports: dict[str, object] | None = None
    volumes: dict[str, object] | None = None
    user: str | None = None
    working_dir: str | None = None
    healthcheck: dict[str, object] | None = None


class _RootFs(msgspec.Struct, frozen=True):
    diff_ids: list[str] | None = None


class ImageConfig(msgspec.Struct, frozen=True):
    """The document whose SHA-256 is the image's id."""

    architecture: str
    os: str
    rootfs: _RootFs
    variant: str | None = None
    config: RunConfig | None = None

    @property
    def platform(self) -> str:
        return one_line(f"{self.os}/{self.architecture}", characters_max=40)

    def layers(self) -> list[str]:
        """Their uncompressed digests, from the lowest up. Raises InvalidArgument."""
        digests = self.rootfs.diff_ids or []
        if not 1 <= len(digests) <= LAYERS_MAX:
            raise InvalidArgument(
                f"the image has {len(digests):,} layers, but must have 1 to {LAYERS_MAX}: change its Dockerfile"
            )
        return [hex_of(digest) for digest in digests]


def damaged(why: str) -> InvalidArgument:
    return InvalidArgument(f"the image is truncated or damaged ({one_line(why, characters_max=200)}): save it again")


def decode(content: bytes, into: type[T], what: str) -> T:
    """One of an image's JSON documents. Raises InvalidArgument."""
    try:
        return msgspec.json.decode(content, type=into)
    except (msgspec.MsgspecError, UnicodeDecodeError, RecursionError) as error:
        raise damaged(f"{what}: {error}") from None


def hex_of(digest: str) -> str:
    """The digits of "sha256:HEX", which are safe in a path. Raises InvalidArgument."""
    if not re.fullmatch(r"sha256:[0-9a-f]{64}", digest):
        raise damaged(f"{digest[:80]!r} is no SHA-256 digest")
    return digest.removeprefix("sha256:")


def compression_of(start: bytes) -> str:
    """Of the content that begins with these bytes; "" if it is not compressed."""
    return next((name for magic, name in COMPRESSIONS.items() if start.startswith(magic)), "")


def slow_transfer_s(size: int) -> float:
    """What a timeout adds for moving so many bytes of an image."""
    return size / SLOW_BYTES_PER_S


def check_layer_size(size: int) -> None:
    """Raises InvalidArgument."""
    if size > LAYER_BYTES_MAX:
        raise InvalidArgument(
            f"a layer has more than {LAYER_BYTES_MAX / 2**30:g} GiB uncompressed, which is the limit: copy or "
            "download its files in several steps of the Dockerfile"
        )


def check_size(size: int) -> None:
    """Raises InvalidArgument."""
    if size > IMAGE_BYTES_MAX:
        raise InvalidArgument(
            f"the image has more than {IMAGE_BYTES_MAX / 1e9:g} GB uncompressed, which is the limit: make it smaller"
        )
