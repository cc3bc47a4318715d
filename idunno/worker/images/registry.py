"""The registry from which Podman pulls one image. Only that Podman can reach it.

From a folder, Podman would read one layer at a time, and only when all are on the disk. From a
registry it reads several, while they arrive, and unpacks the lower ones meanwhile. It asks for no
layer that it has."""

from __future__ import annotations

import asyncio
import hashlib
import socket
from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextlib import suppress
from functools import partial
from http import HTTPStatus
from typing import Final, NamedTuple

from msgspec.json import encode

from idunno.base.disk import Buffer
from idunno.models.hosted.containers import own_architecture
from idunno.worker.images.versions import StoredLayer

Send = Callable[[Buffer], Awaitable[None]]
Body = Callable[[Send], Awaitable[None]]
"""Gives a response's bytes to its argument."""

NAME: Final = "image"
MEDIA_TYPE: Final = "application/vnd.oci.image."
HEAD_BYTES_MAX: Final = 16 * 1024
_GET: Final = b"GET "


class _Response(NamedTuple):
    """What a path of the registry returns."""

    size: int
    body: Body
    content_type: str = "application/octet-stream"
    status: HTTPStatus = HTTPStatus.OK


class Registry:
    """`bodies`: of the layers that Podman may lack."""

    def __init__(self, config: bytes, layers: Sequence[StoredLayer], bodies: Mapping[StoredLayer, Body]) -> None:
        config_digest = hashlib.sha256(config).hexdigest()
        manifest = {
            "schemaVersion": 2,
            "config": _descriptor("config.v1+json", config_digest, len(config)),
            "layers": [_descriptor("layer.v1.tar", layer.digest, layer.size) for layer in layers],
        }
        self._responses = {
            "/v2/": _fixed(b""),
            f"/v2/{NAME}/manifests/latest": _fixed(encode(manifest), f"{MEDIA_TYPE}manifest.v1+json"),
            _blob_path(config_digest): _fixed(config),
            **{_blob_path(layer.digest): _Response(layer.size, body) for layer, body in bodies.items()},
        }

    async def serve(self, listener: socket.socket) -> None:
        """Respond until it is cancelled. Raises the first error of a body, and OSError."""
        try:
            async with asyncio.TaskGroup() as group:
                while True:
                    connection, _ = await asyncio.get_running_loop().sock_accept(listener)
                    responding = group.create_task(self._respond(connection))
                    responding.add_done_callback(partial(_close, connection))
        except ExceptionGroup as errors:
            raise errors.exceptions[0] from None

    async def _respond(self, connection: socket.socket) -> None:
        send = partial(asyncio.get_running_loop().sock_sendall, connection)
        with suppress(ConnectionError):  # Podman has given up, and reports why
            response = self._responses.get(await _requested_path(connection), _NOT_FOUND)
            await send(_head_of(response))
            await response.body(send)


def bare_config(layers: Sequence[StoredLayer]) -> bytes:
    """The configuration of an image that has these layers, and nothing else."""
    rootfs = {"type": "layers", "diff_ids": [f"sha256:{layer.digest}" for layer in layers]}
    return encode({"architecture": own_architecture(), "os": "linux", "rootfs": rootfs})


async def _requested_path(connection: socket.socket) -> str:
    """Empty for anything but a GET, such as the TLS handshake that Podman tries first."""
    head = b""
    while b"\r\n\r\n" not in head:
        piece = await asyncio.get_running_loop().sock_recv(connection, HEAD_BYTES_MAX)
        head += piece
        if not piece or len(head) > HEAD_BYTES_MAX or not _GET.startswith(head[: len(_GET)]):
            return ""
    return head.split(b" ")[1].decode(errors="replace")


def _head_of(response: _Response) -> bytes:
    lines = [
        f"HTTP/1.1 {response.status.value} {response.status.phrase}",
        f"Content-Type: {response.content_type}",
        f"Content-Length: {response.size}",
        "Connection: close",
    ]
    return "\r\n".join([*lines, "", ""]).encode()


def _close(connection: socket.socket, _: object) -> None:
    """A task that is cancelled before its first step could not close it."""
    connection.close()


def _fixed(content: bytes, content_type: str = "application/json") -> _Response:
    return _Response(len(content), lambda send: send(content), content_type)


def _blob_path(digest: str) -> str:
    return f"/v2/{NAME}/blobs/sha256:{digest}"


def _descriptor(kind: str, digest: str, size: int) -> dict[str, object]:
    return {"mediaType": MEDIA_TYPE + kind, "digest": f"sha256:{digest}", "size": size}


_NOT_FOUND: Final = _fixed(b"")._replace(status=HTTPStatus.NOT_FOUND)
