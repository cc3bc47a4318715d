"""Tiny images of one grey, and WebDataset shards of them."""

from __future__ import annotations

import io
import tarfile

from PIL import Image


def png(grey):
    Image.new("RGB", (4, 4), (grey,) * 3).save(file := io.BytesIO(), "PNG")
    return file.getvalue()


def shard(greys):
    with tarfile.open(fileobj=(file := io.BytesIO()), mode="w") as archive:
        for grey in greys:
            for suffix, content in {"cls": b"1", "png": png(grey), "json": b"{}"}.items():
                member = tarfile.TarInfo(f"{grey}.{suffix}")
                member.size, member.mtime = len(content), 0.5  # which takes an extended header
                archive.addfile(member, io.BytesIO(content))
    return file.getvalue()
