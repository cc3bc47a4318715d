from __future__ import annotations

import gzip
import json
import lzma
import os
import random
import tarfile
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path

import pyarrow
import pytest

from idunno.base.errors import InvalidArgument
from idunno.coordinator.state_machine.schema.records import BLOCK_BYTES_MAX
from idunno.models.images.archive import read_archive
from idunno.models.images.config import LAYER_BYTES_MAX
from idunno.sdfs.core.config import FILE_BLOCKS_MAX
from tests.support.samples.saved_images import OciArchive, config_of, docker_members, layer, sha, tar_of

BASE, CODE = layer("base"), layer("code")
LAYERS = [BASE, CODE, BASE]
DOCKER = tar_of(docker_members(LAYERS))


def zstd(content: bytes) -> bytes:
    """In two frames and a skippable one, as zstd:chunked has."""
    frames = [pyarrow.compress(part, "zstd", asbytes=True) for part in (content[:700], content[700:])]
    return b"".join(frames) + b"\x50\x2a\x4d\x18\x01\0\0\0x"


def oci(*images: list[bytes], compress: Callable[[bytes], bytes] = bytes) -> bytes:
    archive = OciArchive()
    return archive.saved(*(archive.image(layers, compress) for layers in images))


def docker_manifest(*images: list[bytes]) -> bytes:
    entries = [
        {"Config": f"blobs/sha256/{sha(config_of(layers))}", "Layers": [f"blobs/sha256/{sha(one)}" for one in layers]}
        for layers in images
    ]
    return json.dumps(entries).encode()


def docker_25(indexed: list[bytes], *untagged: list[bytes]) -> bytes:
    """An archive of LAYERS with both manifests. `indexed`: the layers that OCI's lists."""
    archive = OciArchive()
    for layers in (LAYERS, *untagged):
        archive.image(layers)
    archive.members["manifest.json"] = docker_manifest(LAYERS, *untagged)
    return archive.saved(archive.image(indexed, rootfs=json.loads(config_of(LAYERS))["rootfs"]))


def containerd() -> bytes:
    """A nested index with an attestation, and with platforms that were not pulled."""
    archive = OciArchive()
    attestation = archive.image([b"{}"], layer_type="application/vnd.in-toto+json", os="unknown")
    absent = OciArchive().image([BASE], architecture="s390x")
    without_layers = archive.image([b"x"], architecture="riscv64")
    del archive.members[f"blobs/sha256/{sha(b'x')}"]
    archive.members["manifest.json"] = docker_manifest([b"not pulled"])
    return archive.saved(archive.index(absent, attestation, without_layers, archive.image(LAYERS, gzip.compress)))


def layers_in(folder: Path, archive: bytes, architecture: str = "") -> list[bytes]:
    (folder / "saved").write_bytes(archive)
    image = read_archive(folder / "saved", architecture)
    with image.open() as reader:
        contents = [b"".join(reader.pieces(one)) for one in image.layers]
    assert [one.size for one in image.layers] == [len(content) for content in contents]
    return contents


LAYOUTS = {
    "docker": DOCKER,
    "gzipped": gzip.compress(DOCKER),
    "packed again": tar_of({f"./{name}": content for name, content in docker_members(LAYERS).items()}),
    "empty index": tar_of(docker_members(LAYERS) | {"index.json": b'{"manifests": null}'}),
    "docker 25": docker_25(LAYERS),
    "docker 25.0.0": docker_25([CODE, BASE]),
    "oci": oci(LAYERS),
    "two tags": oci(LAYERS, LAYERS),
    "gzip": oci(LAYERS, compress=gzip.compress),
    "zstd": oci(LAYERS, compress=zstd),
    "containerd": containerd(),
}


@pytest.mark.parametrize("name", LAYOUTS)
def test_every_layout_gives_the_same_image(tmp_path: Path, name: str) -> None:
    assert layers_in(tmp_path, LAYOUTS[name]) == [BASE, CODE]
    image = read_archive(tmp_path / "saved", "riscv64")
    assert (image.id, image.os, image.config.cmd) == (sha(config_of(LAYERS)), "linux", ["serve"])


def test_the_architecture_chooses_among_platforms(tmp_path: Path) -> None:
    archive = OciArchive()
    images = [
        archive.image([layer("newer")], architecture="amd64", variant="v3"),
        archive.image([layer("windows")], architecture="amd64", os="windows"),
        archive.image([BASE], architecture="amd64", variant=None),
        archive.image([CODE], architecture="arm64"),
    ]
    saved = archive.saved(archive.index(*images))
    assert layers_in(tmp_path, saved, "amd64") == [BASE]
    assert layers_in(tmp_path, saved, "arm64") == [CODE]
    with pytest.raises(InvalidArgument, match="linux/arm64, windows/amd64: save one for linux/s390x"):
        layers_in(tmp_path, saved, "s390x")


def header(size: int, kind: bytes = tarfile.REGTYPE) -> bytes:
    info = tarfile.TarInfo("large")
    info.size, info.type = size, kind
    return info.tobuf(tarfile.GNU_FORMAT)


def endless_indexes() -> bytes:
    archive = OciArchive()
    top = archive.image(LAYERS)
    for _ in range(40):
        top = archive.index(top, top)
    return archive.saved(top)


def without(*blobs: bytes) -> bytes:
    archive = OciArchive()
    image = archive.image(LAYERS)
    for blob in blobs:
        del archive.members[f"blobs/sha256/{sha(blob)}"]
    return archive.saved(image)


REFUSED = {
    "only manifests": (without(BASE, CODE, config_of(LAYERS)), "containerd"),
    "without a shared layer": (without(BASE), "containerd"),
    "empty": (b"", "no tar file"),
    "text": (b"FROM python\n" * 100, "no tar file"),
    "export": (tar_of({".dockerenv": b"", "bin/sh": b"x"}), "`docker export`"),
    "no manifest": (BASE, "no manifest"),
    "xz": (lzma.compress(DOCKER, preset=0), "`xz -d`"),
    "truncated": (DOCKER[:5000], "truncated"),
    "truncated gzip": (gzip.compress(DOCKER)[:-100], "truncated"),
    "changed layer": (DOCKER.replace(b"of code", b"of evil"), f"layer {sha(CODE)[:12]} does not match"),
    "changed configuration": (DOCKER.replace(b"serve", b"sleep"), "does not match its digest"),
    "other content": (oci(LAYERS, compress=lambda _: gzip.compress(b"x")), "does not match its digest"),
    "broken zstd": (oci(LAYERS, compress=lambda content: zstd(content)[:30]), "damaged"),
    "link to itself": (tar_of(docker_members([BASE]) | {f"{0:064}/layer.tar": "layer.tar"}), "is missing"),
    "link to outside": (tar_of(docker_members([BASE]) | {f"{0:064}/layer.tar": "../../saved"}), "is missing"),
    "wrong JSON": (tar_of({"manifest.json": b'{"name": "an extension"}'}), "manifest.json"),
    "two images": (oci([BASE], [CODE]), "2 images"),
    "a second image without a tag": (docker_25(LAYERS, [CODE]), "2 images"),
    "no layers": (oci([]), "0 layers"),
    "many layers": (oci([BASE] * 129), "129 layers, but must have 1 to 128"),
    "many manifests": (endless_indexes(), "more than 256 manifests"),
    "large image": (header(65 * 10**9), "more than 64 GB"),
    "large header": (header(10**10, tarfile.XHDTYPE), "headers are too large"),
    "negative size": (header(0) + header(-512), "truncated"),
}


@pytest.mark.parametrize("name", REFUSED)
def test_a_bad_archive_is_refused_by_its_name(tmp_path: Path, name: str) -> None:
    archive, message = REFUSED[name]
    with pytest.raises(InvalidArgument, match=f"/saved: .*{message}"):
        layers_in(tmp_path, archive)


def test_the_limit_applies_to_the_uncompressed_size(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("idunno.models.images.config.IMAGE_BYTES_MAX", 100_000)
    with pytest.raises(InvalidArgument, match="GB uncompressed"):
        layers_in(tmp_path, oci([bytes(200_000)], compress=gzip.compress))


@pytest.mark.parametrize("compress", [gzip.compress, bytes])
def test_a_layer_must_fit_into_one_file(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, compress: Callable[[bytes], bytes]
) -> None:
    assert LAYER_BYTES_MAX <= FILE_BLOCKS_MAX * BLOCK_BYTES_MAX
    monkeypatch.setattr("idunno.models.images.config.LAYER_BYTES_MAX", 100_000)
    with pytest.raises(InvalidArgument, match="several steps"):
        layers_in(tmp_path, oci([bytes(200_000)], compress=compress))


def test_a_pipe_is_refused_without_waiting(tmp_path: Path) -> None:
    os.mkfifo(tmp_path / "pipe")
    with pytest.raises(InvalidArgument, match="regular file"):
        read_archive(tmp_path / "pipe")


@pytest.mark.parametrize("name", ["docker", "gzipped", "zstd", "containerd"])
@pytest.mark.sampled
def test_no_damage_gives_other_layers_or_another_error(tmp_path: Path, name: str) -> None:
    rng, whole = random.Random(0), LAYOUTS[name]
    for at in rng.sample([at for at, byte in enumerate(whole) if byte], 40):
        for broken in (whole[:at], whole[:at] + rng.randbytes(1) + whole[at + 1 :]):
            with suppress(InvalidArgument):
                assert layers_in(tmp_path, broken) == [BASE, CODE]


@pytest.mark.parametrize("compress", [bytes, gzip.compress, zstd])
def test_a_hub_cache_is_noticed_in_any_layer(tmp_path: Path, compress: Callable[[bytes], bytes]) -> None:
    for top, has_cache in ((CODE, False), (layer("hub/models--a--b/"), True)):
        (tmp_path / "saved").write_bytes(oci([BASE, top], compress=compress))
        assert read_archive(tmp_path / "saved").has_hub_cache == has_cache
