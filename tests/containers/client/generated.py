"""Generated projects, and the files and settings that their images end up with."""

from __future__ import annotations

import asyncio
import hashlib
import io
import json
import random
import shutil
import tarfile
from contextlib import AsyncExitStack
from unittest.mock import AsyncMock

import msgspec

from idunno.client.connection.base import Deadline
from idunno.client.containers.assembling import StoredBase, assemble
from idunno.client.containers.base_record import BaseRecord, base_key
from idunno.client.containers.images import ImageMaker
from idunno.client.containers.progress import Progress
from idunno.client.containers.rebuilding import with_base_record
from idunno.client.containers.scratch import scratch_folder
from idunno.client.deploy.containers import container_plan
from idunno.client.deploy.request import DeployRequest
from idunno.models.fetched.layers import digests_of, normal_path
from idunno.models.hosted.containers import own_architecture
from idunno.planner.runs.options import ProjectOptions
from tests.containers.engine import busybox_image

PYTHON = "3.7"
BASE = f"docker.io/library/python:{PYTHON}-slim"
FOLDERS = ("", "", "api", "api/v1", "models", "models/old", "static files", "données")
NAMES = ("a.py", "b.py", "weights.bin", "page.html", "run.sh", "naïve.txt", "x" * 120 + ".json", ".hidden")
AWKWARD_NAMES = ("[draft].txt", "$HOME.py")
OF_THE_ENGINE = ("dev", "proc", "sys", "run", "etc/hosts", "etc/hostname", "etc/resolv.conf", "etc/mtab")
"""A `RUN` leaves the places of its mounts in its layer."""


def build_base(engine):
    """A stand-in whose pip records what it was asked for."""
    pip = "#!/bin/sh\ncat /app/requirements.txt > /installed\n"
    return engine.build(BASE, f"FROM {busybox_image()}\nCOPY pip /bin/\n", {"pip": pip})


def check_against_engine(folder, seed, before_build=lambda: None):
    """After each of two changes, the assembled image equals the engine's."""
    chance = random.Random(seed)
    folder.mkdir()
    (folder / "requirements.txt").write_text("flask\n")
    (folder / "main.py").write_text("")
    change(folder, chance, chance.randrange(4, 12))
    image, layers = built(folder)
    for _ in range(2):
        change(folder, chance, chance.randrange(1, 5))
        image = assembled(folder, image, layers)
        before_build()
        expected, its_layers = built(folder)
        ours, its = files_of(image, layers).items(), files_of(expected, its_layers).items()
        assert ours == its, (ours - its, its - ours, plan_of(folder).build.text)
        assert settings_of(image) == settings_of(expected)


def change(folder, chance, count):
    for _ in range(count):
        place = folder / chance.choice(FOLDERS)
        place.mkdir(parents=True, exist_ok=True)
        path = place / chance.choice(NAMES if chance.random() < 0.9 else AWKWARD_NAMES)
        path.unlink(missing_ok=True)
        match chance.choice(["small", "small", "large", "large", "link", "empty", "mode", "remove"]):
            case "small" | "large" as size:
                is_large = size == "large" and path.suffix != ".py"
                path.write_text(f"# {chance.random()}\n" * (40_000 if is_large else 1))
                path.chmod(chance.choice([0o644, 0o664, 0o600, 0o755, 0o444]))
            case "link":
                (place / "link.py").unlink(missing_ok=True)
                (place / "link.py").symlink_to(chance.choice(["a.py", "missing"]))
            case "empty":
                (place / "uploads").mkdir(mode=chance.choice([0o755, 0o700]), exist_ok=True)
            case "mode":
                place.chmod(chance.choice([0o755, 0o775, 0o700]))
            case "remove" if place != folder:
                shutil.rmtree(place)


def plan_of(folder):
    options = ProjectOptions(python=PYTHON, command="httpd -f")
    return container_plan(folder, DeployRequest("made", folder, project=options))


def built(folder):
    """The engine's image, and the content of its layers by their digests."""

    async def build(maker, plan):
        async with AsyncExitStack() as kept:
            made = await with_base_record(await maker.make(plan, kept), plan, print)
            return made.image, contents_of(made.image, {})

    with scratch_folder() as scratch:
        maker = ImageMaker(own_architecture(), scratch, Progress(print), lambda s: Deadline(None, s), AsyncMock())
        return asyncio.run(build(maker, plan_of(folder)))


def assembled(folder, serving, layers):
    """It adds the content of its new layers to `layers`."""
    build, record = plan_of(folder).build, msgspec.json.decode(serving.base_record, type=BaseRecord)
    assert record.key == base_key(build.written.parts, build.context, serving.architecture)
    known = {layer.digest: layer for layer in serving.layers}
    data = {key: known[digest] for key, digest in record.data.items()}
    stored = StoredBase(1, record, serving.config_bytes, record.base, data, {})
    with scratch_folder() as scratch:
        image = assemble(stored, build.written.parts, build.context, scratch)
        layers |= contents_of(image, layers)
    return image


def contents_of(image, known):
    with image.open() as reader:
        return {layer.digest: b"".join(reader.pieces(layer)) for layer in image.layers if layer.digest not in known}


def files_of(image, layers):
    """The kind, mode, owner and content of each path."""
    files = {}
    for digest in digests_of(image.config_bytes):
        with tarfile.open(fileobj=io.BytesIO(layers[digest] + bytes(1024))) as layer:
            for one in layer:
                content = hashlib.sha256(layer.extractfile(one).read()).hexdigest() if one.isreg() else one.linkname
                files[normal_path(one.name)] = one.type, oct(one.mode & 0o7777), one.uid, one.gid, content
    return {path: file for path, file in files.items() if path and not path.startswith(OF_THE_ENGINE)}


def settings_of(image):
    """Without the id of the parent image, which an engine notes there."""
    config = json.loads(image.config_bytes)
    return config["os"], config["architecture"], config["config"] | {"Image": "", "Hostname": ""}
