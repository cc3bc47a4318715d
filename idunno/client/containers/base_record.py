"""What a version records of its build, so that the next deploy can keep its base (decision 118)."""

from __future__ import annotations

import sys
from datetime import datetime
from pathlib import PurePosixPath
from typing import Final

import msgspec
from blake3 import blake3

from idunno.base.text import some_of
from idunno.client.containers.project_layers import content_key, entries_in, named_members
from idunno.models.fetched.layers import digests_of
from idunno.models.images.image import Layer, SavedImage
from idunno.models.kinds.digests import file_digest
from idunno.planner.builds.context import BuildContext
from idunno.planner.dockerfiles.parts import Parts

WHITEOUT: Final = ".wh."
"""In a layer, a name that begins so removes a file."""


class BaseKey(msgspec.Struct, frozen=True):
    """What a base is built from."""

    architecture: str
    instructions: str  # their digest
    files: dict[str, str]  # the digest of each file that it copies

    def difference_from(self, old: BaseKey) -> str:
        """In words; "" if there is none."""
        if self.architecture != old.architecture:
            return "the workers' architecture"
        if names := sorted({name for name, _ in self.files.items() ^ old.files.items()}):
            return some_of(names)
        return "its Python, packages or start command" if self.instructions != old.instructions else ""


class BaseRecord(msgspec.Struct, frozen=True):
    """Which layers of an image are its base, and what they were built from."""

    key: BaseKey
    built: datetime
    base: list[Layer]  # from the lowest up
    above: list[str]  # the digests of the layers with the project's files
    data: dict[str, str]  # the digest of each data layer, by its `content_key`


class _Step(msgspec.Struct, frozen=True):
    """An instruction in an image's history."""

    created: datetime
    created_by: str = ""
    empty_layer: bool = False


class _History(msgspec.Struct, frozen=True):
    history: list[_Step]


def obstacle_to(parts: Parts, context: BuildContext) -> str:
    """Why only an engine can make the image, or ""."""
    if sys.platform == "win32":
        return "files on Windows have no modes, which only an engine adds"
    if any((context.root / name).is_symlink() for names in parts.data for name in names):
        return "some of its data files are symbolic links"
    if any(PurePosixPath(name).name.startswith(WHITEOUT) for name in context.entries):
        return f"the name of one of its files begins with {WHITEOUT}"
    return parts.obstacle


def base_key(parts: Parts, context: BuildContext, architecture: str) -> BaseKey:
    """It ignores the files' modes, which depend on the umask of a checkout. Raises OSError."""
    names = [name for name in entries_in(context, parts.inputs) if (context.root / name).is_file()]
    files = {ascii(name)[1:-1]: file_digest(context.root / name) for name in names}
    return BaseKey(architecture, blake3(ascii(parts.instructions).encode()).hexdigest(16), files)


def record_of(image: SavedImage, parts: Parts, context: BuildContext) -> BaseRecord | None:
    """Of an image that an engine has just built. None if its history does not show where the base
    ends, or the project has changed meanwhile. Raises OSError."""
    try:
        history = msgspec.json.decode(image.config_bytes, type=_History).history
    except msgspec.ValidationError:
        return None
    data_at = len(history) - parts.steps_after_data - len(parts.data)
    base_steps = [step for step in history[: max(0, data_at)] if not step.empty_layer]
    copies = history[data_at : data_at + len(parts.data)]
    digests = digests_of(image.config_bytes)
    has_all_layers = sum(not step.empty_layer for step in history) == len(digests)
    if not (base_steps and has_all_layers) or any(step.empty_layer or "COPY" not in step.created_by for step in copies):
        return None

    layers = {layer.digest: layer for layer in image.layers}
    base, above = digests[: len(base_steps)], digests[len(base_steps) :]
    keys = [content_key(named_members(context, names)) for names in parts.data]
    record = BaseRecord(
        key=base_key(parts, context, image.architecture),
        built=base_steps[-1].created,
        base=[layers[digest] for digest in base],
        above=above,
        data=dict(zip(keys, above, strict=False)),
    )
    return None if context.has_changed() else record
