"""Reads the files of a version that say how it runs."""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Mapping
from functools import cached_property
from pathlib import Path

from idunno.models import model_toml, requirements
from idunno.models.kinds.files import ENTRY
from idunno.models.kinds.interface import ModelFile
from idunno.models.kinds.launch import Launch, launch_in
from idunno.models.parts import Parts
from idunno.models.requirements.stored import StoredRequirements


class RunFiles:
    """The reader of a version's ENTRY, model.toml and requirements.txt, wherever they are.

    `read` returns the content of a file, or None if the version lacks it. Each file is read on
    first use, which may raise InvalidArgument and OSError.
    """

    def __init__(self, read: Callable[[str], bytes | None]) -> None:
        self._read = read

    @classmethod
    def among(cls, files: Iterable[ModelFile]) -> RunFiles:
        """Those of a version that is about to be uploaded."""
        by_name = {file.name: file for file in files}

        def read(name: str) -> bytes | None:
            if (file := by_name.get(name)) is None:
                return None
            return file.path.read_bytes() if file.path else file.content

        return cls(read)

    @classmethod
    def in_folder(cls, folder: Path) -> RunFiles:
        """Those of a version that has been fetched."""

        def read(name: str) -> bytes | None:
            path = folder / name
            if not path.is_file() or (name == model_toml.NAME and path.stat().st_size > model_toml.FILE_BYTES_MAX):
                return None
            return path.read_bytes()

        return cls(read)

    @cached_property
    def launch(self) -> Launch:
        content = self._read(ENTRY)
        return Launch() if content is None else launch_in(content)

    @cached_property
    def toml(self) -> Parts:
        content = self._read(model_toml.NAME)
        return Parts() if content is None else model_toml.read(content)

    @cached_property
    def requirements(self) -> StoredRequirements:
        return StoredRequirements(self._read(requirements.NAME) or b"")

    def variables(self, of_name: Mapping[str, str] | None = None, ceded: Collection[str] = ()) -> dict[str, str]:
        """The deploy's flags override the variables of the name, which override model.toml. The
        project's own come last. `ceded`: the variables of the flags that no longer apply."""
        own = {name: value for name, value in self.launch.env.items() if name not in ceded}
        return {**self.launch.defaults, **self.toml.env, **(of_name or {}), **own}
