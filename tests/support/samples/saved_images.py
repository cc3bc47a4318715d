"""Archives in the layouts of `docker save` and `podman save`, written without an engine."""

from __future__ import annotations

import hashlib
import io
import json
import tarfile
from collections.abc import Callable, Mapping, Sequence
from typing import Any

from idunno.models.hosted.containers import own_architecture

OCI = "application/vnd.oci.image."


def sha(content: bytes) -> str:
    return hashlib.sha256(content).hexdigest()


def tar_of(members: Mapping[str, bytes | str]) -> bytes:
    """A string is the target of a symbolic link."""
    written = io.BytesIO()
    with tarfile.open(fileobj=written, mode="w") as tar:
        for name, content in members.items():
            header = tarfile.TarInfo(name)
            if isinstance(content, str):
                header.type, header.linkname = tarfile.SYMTYPE, content
                tar.addfile(header)
            else:
                header.size = len(content)
                tar.addfile(header, io.BytesIO(content))
    return written.getvalue()


def layer(name: str) -> bytes:
    return tar_of({name: f"content of {name}".encode()})


def config_of(layers: Sequence[bytes], **fields: Any) -> bytes:
    rootfs = {"type": "layers", "diff_ids": [f"sha256:{sha(one)}" for one in layers]}
    run = {"Cmd": ["serve"], "Entrypoint": None}
    return json.dumps(
        {"architecture": own_architecture(), "os": "linux", "config": run, "rootfs": rootfs} | fields
    ).encode()


def docker_members(layers: Sequence[bytes]) -> dict[str, bytes | str]:
    """As Docker before 25 writes them: a folder for each layer, and a link for a repeated one."""
    members: dict[str, bytes | str] = {}
    for number, content in enumerate(layers):
        first = layers.index(content)
        members[f"{number:064}/layer.tar"] = content if first == number else f"../{first:064}/layer.tar"
    config = config_of(layers)
    manifest = [{"Config": f"{sha(config)}.json", "RepoTags": None, "Layers": list(members)}]
    return members | {f"{sha(config)}.json": config, "manifest.json": json.dumps(manifest).encode()}


class OciArchive:
    """Each method adds blobs, and returns their descriptor."""

    def __init__(self) -> None:
        self.members: dict[str, bytes] = {}

    def blob(self, content: bytes, media_type: str) -> dict[str, Any]:
        self.members[f"blobs/sha256/{sha(content)}"] = content
        return {"mediaType": media_type, "digest": f"sha256:{sha(content)}", "size": len(content)}

    def image(
        self,
        layers: Sequence[bytes],
        compress: Callable[[bytes], bytes] = bytes,
        layer_type: str = OCI + "layer.v1.tar",
        **fields: Any,
    ) -> dict[str, Any]:
        config = self.blob(config_of(layers, **fields), OCI + "config.v1+json")
        manifest = {"config": config, "layers": [self.blob(compress(one), layer_type) for one in layers]}
        return self.blob(json.dumps(manifest).encode(), OCI + "manifest.v1+json")

    def index(self, *manifests: dict[str, Any]) -> dict[str, Any]:
        return self.blob(json.dumps({"manifests": manifests}).encode(), OCI + "index.v1+json")

    def saved(self, *manifests: dict[str, Any]) -> bytes:
        return tar_of(self.members | {"index.json": json.dumps({"manifests": manifests}).encode()})
