"""Finds the image to run in an archive, by OCI's index.json or Docker's manifest.json."""

from __future__ import annotations

import hashlib
import re
from collections.abc import Iterator
from typing import Final, NamedTuple

import msgspec

from idunno.base.errors import InvalidArgument
from idunno.base.text import some_of
from idunno.models.images.config import ImageConfig, damaged, decode, hex_of
from idunno.models.images.tar_files import HOW_TO_SAVE, Contents

BLOBS: Final = "blobs/sha256/"
OCI_INDEX: Final = "index.json"
DOCKER_MANIFEST: Final = "manifest.json"
CONFIG_TYPES: Final = ("application/vnd.oci.image.config.v1+json", "application/vnd.docker.container.image.v1+json")
MANIFESTS_MAX: Final = 256
"""An official image has about 20: one for each platform, and their attestations."""


class Listed(NamedTuple):
    """An image of an archive."""

    config_bytes: bytes
    config: ImageConfig
    layers: list[str]  # the names of members

    @property
    def variant(self) -> str:
        return self.config.variant or ""


class _Descriptor(msgspec.Struct, rename="camel"):
    digest: str
    media_type: str = ""

    @property
    def name(self) -> str:
        return BLOBS + hex_of(self.digest)


class _OciDocument(msgspec.Struct):
    """An index or a manifest."""

    manifests: list[_Descriptor] | None = None
    config: _Descriptor | None = None
    layers: list[_Descriptor] | None = None


class _DockerEntry(msgspec.Struct, rename="pascal"):
    config: str
    layers: list[str] | None = None


def digest_in(name: str) -> str:
    """The SHA-256 after which a member is named; "" if it has another name."""
    match = re.fullmatch(r"(?:blobs/sha256/|sha256:)?([0-9a-f]{64})(?:\.json|\.tar|\.tar\.gz)?", name)
    return match[1] if match else ""


def choose_image(contents: Contents, architecture: str) -> Listed:
    """The only image, or of several platforms the one for Linux on this architecture. Raises
    InvalidArgument."""
    # Docker's manifest has only one platform of an image, and its index may lack untagged images.
    listed = [*_docker_images(contents), *_oci_images(contents)]
    # Docker lists all platforms, but saves the layers only of those that it has pulled.
    complete = [image for image in listed if all(contents.find(name) for name in image.layers)]
    if not complete and contents.find(OCI_INDEX):
        raise InvalidArgument(
            "the file has an index, but no image with all its blobs. Unless it is truncated, Docker's containerd "
            "store has left out those that another image shares: upgrade Docker, remove the image and pull it again, "
            "or use Podman"
        )
    if not listed:
        raise InvalidArgument(f"the file has no manifest, so it is truncated or no saved image: {HOW_TO_SAVE}")
    images = list({image.config_bytes: image for image in complete or listed}.values())
    if len(images) == 1:
        return images[0]
    if len({(image.config.platform, image.variant) for image in images}) == 1:
        raise _several(len(images))
    fitting = [image for image in images if image.config.platform == f"linux/{architecture}"]
    if not fitting:
        platforms = some_of(sorted({image.config.platform for image in images}))
        raise InvalidArgument(f"the file has images for {platforms}: save one for linux/{architecture}")
    if len({image.variant for image in fitting}) < len(fitting):
        raise _several(len(fitting))
    return min(fitting, key=lambda image: image.variant)  # the one for the oldest CPUs


def _several(count: int) -> InvalidArgument:
    return InvalidArgument(f"the file has {count} images: save only one, by its full name with the tag")


def _oci_images(contents: Contents) -> Iterator[Listed]:
    names = [OCI_INDEX] if contents.find(OCI_INDEX) else []
    for name in names:  # each index appends to it
        document = decode(_verified(contents, name), _OciDocument, name)
        names.extend(one.name for one in document.manifests or () if contents.find(one.name))
        _check_count(len(names))
        config, layers = document.config, document.layers or []
        if config is None or config.media_type not in CONFIG_TYPES or not contents.find(config.name):
            continue
        is_attestation = any(layer.media_type.endswith("json") for layer in layers)
        if not is_attestation:
            yield _listed(contents, config.name, [layer.name for layer in layers])


def _docker_images(contents: Contents) -> Iterator[Listed]:
    if contents.find(DOCKER_MANIFEST):
        entries = decode(contents.document(DOCKER_MANIFEST), list[_DockerEntry], DOCKER_MANIFEST)
        _check_count(len(entries))
        for entry in entries:
            if contents.find(entry.config):  # else it is a platform that was not pulled
                yield _listed(contents, entry.config, entry.layers or [])


def _check_count(count: int) -> None:
    if count > MANIFESTS_MAX:
        raise InvalidArgument(f"the file has more than {MANIFESTS_MAX} manifests: save only one image")


def _listed(contents: Contents, config_name: str, layers: list[str]) -> Listed:
    content = _verified(contents, config_name)
    config = decode(content, ImageConfig, "its configuration")
    uncompressed = [BLOBS + digest for digest in config.layers()]
    if all(map(contents.find, uncompressed)):  # Docker 25.0.0 lists them in a random order
        return Listed(content, config, uncompressed)
    if len(uncompressed) != len(layers):
        raise damaged("its manifest and its configuration list different layers")
    return Listed(content, config, layers)


def _verified(contents: Contents, name: str) -> bytes:
    content = contents.document(name)
    if digest_in(name) not in ("", hashlib.sha256(content).hexdigest()):
        raise damaged(f"{name} does not match its digest")
    return content
