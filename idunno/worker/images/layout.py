"""An OCI image layout, from which Podman pulls. It needs no blob of a layer that Podman has."""

from __future__ import annotations

import hashlib
from collections.abc import Sequence
from pathlib import Path
from typing import Final

from msgspec.json import encode

from idunno.models.hosted.containers import own_architecture
from idunno.sandbox.host import folders
from idunno.worker.images.versions import StoredLayer

MEDIA_TYPE: Final = "application/vnd.oci.image."


class Layout:
    """A layout with one image. The methods block, and raise OSError."""

    def __init__(self, folder: Path) -> None:
        self.folder, self._blobs = folder, folder / "blobs" / "sha256"

    def blob(self, digest: str) -> Path:
        return self._blobs / digest

    def create(self) -> None:
        self.folder.parent.mkdir(mode=0o700, exist_ok=True)  # this keeps the machine's other users out
        self._blobs.mkdir(parents=True, exist_ok=True)

    def remove(self) -> None:
        folders.remove(str(self.folder))

    def finish(self, config: bytes, layers: Sequence[StoredLayer]) -> None:
        """Describe the image, and let Podman's user read all files."""
        manifest = {
            "schemaVersion": 2,
            "config": self._add("config.v1+json", config),
            "layers": [_descriptor("layer.v1.tar", layer.digest, layer.size) for layer in layers],
        }
        entry = self._add("manifest.v1+json", encode(manifest))
        (self.folder / "index.json").write_bytes(encode({"schemaVersion": 2, "manifests": [entry]}))
        (self.folder / "oci-layout").write_bytes(encode({"imageLayoutVersion": "1.0.0"}))
        for path in (self.folder, *self.folder.rglob("*")):
            path.chmod(0o755 if path.is_dir() else 0o644)

    def _add(self, kind: str, content: bytes) -> dict[str, object]:
        digest = hashlib.sha256(content).hexdigest()
        self.blob(digest).write_bytes(content)
        return _descriptor(kind, digest, len(content))


def bare_config(layers: Sequence[StoredLayer]) -> bytes:
    """The configuration of an image that has these layers, and nothing else."""
    rootfs = {"type": "layers", "diff_ids": [f"sha256:{layer.digest}" for layer in layers]}
    return encode({"architecture": own_architecture(), "os": "linux", "rootfs": rootfs})


def _descriptor(kind: str, digest: str, size: int) -> dict[str, object]:
    return {"mediaType": MEDIA_TYPE + kind, "digest": f"sha256:{digest}", "size": size}
