"""Images that are read in place from the real Podman's store."""

from __future__ import annotations

import asyncio
import os

import pytest

from idunno.base.errors import InvalidArgument
from idunno.client.containers.engine import Engine
from idunno.models.fetched.layers import read_paths
from idunno.models.images.archive import read_archive
from tests.containers.client.making import make

pytestmark = pytest.mark.core

UNUSUAL = f"""FROM busybox
RUN mkdir -p /hub/models--a--b /own && echo a > /own/{"long" * 50} && echo b > "/own/$(printf 'caf\\351')" \\
    && seq 500000 > /own/größe && ln /own/größe /hard && ln -s /own /soft && touch /empty && mkfifo /fifo \\
    && chown -R 1234 /own && chmod -R go= /own
RUN rm -r /hard /own && mkdir /own
HEALTHCHECK CMD true
"""


def contents(image):
    with image.open() as reader:
        return [(layer.size, b"".join(reader.pieces(layer))) for layer in image.layers]


@pytest.fixture
def files(engine):
    """The folder of the top layer of the image `small`."""
    tag = engine.build("small", "FROM busybox\nCOPY value /", {"value": os.urandom(8).hex()})
    return asyncio.run(Engine("podman", "").layer_folders(tag))[0]


def test_an_image_is_the_same_as_its_export(engine, tmp_path, monkeypatch):
    monkeypatch.delattr(Engine, "save")
    (tmp_path / "Dockerfile").write_text(UNUSUAL)
    image = make(tmp_path)
    exported = read_archive(engine.save(image.id, tmp_path / "saved.tar"))
    assert (image.id, image.has_hub_cache) == (exported.id, True)
    assert contents(image) == contents(exported)
    assert read_paths(image) == read_paths(exported)


def test_a_changed_file_or_a_link_out_of_the_layer_is_refused(files, tmp_path):
    image, outside = make("image:small"), tmp_path / "outside"
    outside.write_bytes((files / "value").read_bytes())
    (files / "value").write_text("x" * 16)
    with pytest.raises(InvalidArgument):
        contents(image)
    files.chmod(0o755)
    (files / "value").unlink()
    (files / "value").symlink_to(outside)
    with pytest.raises(InvalidArgument):
        contents(image)


def test_another_storage_driver_is_exported(engine, tmp_path, monkeypatch):
    settings = f'[storage]\ndriver = "vfs"\nrunroot = "{engine.folder}/vfs-run"\ngraphroot = "{engine.folder}/vfs"\n'
    (tmp_path / "storage.conf").write_text(f'{settings}rootless_storage_path = "{engine.folder}/vfs"\n')
    monkeypatch.setenv("CONTAINERS_STORAGE_CONF", str(tmp_path / "storage.conf"))
    (tmp_path / "Dockerfile").write_text("FROM scratch\nCOPY Dockerfile /")
    (layer,) = make(tmp_path).layers
    assert layer.blob == layer.digest
