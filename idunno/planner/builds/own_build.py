"""How its owner builds a Dockerfile: from which folder, and by which service."""

from __future__ import annotations

import glob
import os
import re
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from idunno.base.text import document_text
from idunno.planner.builds.builder import builder_of, is_built_from
from idunno.planner.projects.folder import Folder, parents
from idunno.planner.starts.recipes import Recipe, of_all_stages

_TOOLING_FOLDER: Final = re.compile(r"(?i)\.?(docker(files)?|containers?|deploy(ments?)?|build|ci|infra|ops)")
_BUILD_FILE: Final = re.compile(r"(?i)(docker|container)file|compose|\.(sh|md)$|^\.")


@dataclass(frozen=True, slots=True)
class OwnBuild:
    """How a project is built. Names are relative to its folder."""

    folder: Folder
    dockerfile: str = ""  # "": it has none
    directory: str = ""  # of the build context
    service: Recipe | None = None  # the one that builds it, in Compose or the like
    warnings: tuple[str, ...] = ()

    def outer_dockerfile(self) -> str:
        """The Dockerfile's path, if it names files that only a folder above has; else "". A deploy
        of that path builds from there."""
        if not self.dockerfile or self.service is not None:
            return ""
        path = self.folder.root / self.dockerfile
        recipe = of_all_stages(self.dockerfile, self.folder.text(self.dockerfile))
        here, above = (_fit(place, recipe)[0] for place in (self.folder.root / self.directory, project_with(path)))
        return str(path) if above > here else ""


def build_of(folder: Folder, dockerfile: str, *, is_named: bool) -> OwnBuild:
    builder = builder_of(folder, dockerfile, is_named=is_named)
    directory = _likely_context(folder, dockerfile) if builder.directory is None else builder.directory
    return OwnBuild(folder, dockerfile, directory, builder.service, builder.warnings)


def _likely_context(folder: Folder, dockerfile: str) -> str:
    recipe = of_all_stages(dockerfile, folder.text(dockerfile))
    return max(parents(dockerfile), key=lambda name: _fit(folder.root / name, recipe))


def _fit(directory: Path, recipe: Recipe) -> tuple[int, bool]:
    """How well a folder suits as the context: by the files that the Dockerfile names."""
    named = {origin.lstrip("/") for origin, _ in recipe.copies}
    named |= {
        word
        for words in (*recipe.build_steps, recipe.command)
        for word in words
        if re.fullmatch(r"\w[\w/-]*\.\w+", word)
    }
    found = sum(any(glob.iglob(name, root_dir=directory)) for name in named)
    return found, not _is_tooling(directory.resolve())


def _is_tooling(directory: Path) -> bool:
    """Such as docker/, or a docker/cpu/ without code of its own."""
    if _TOOLING_FOLDER.fullmatch(directory.name):
        return True
    return bool(_TOOLING_FOLDER.fullmatch(directory.parent.name)) and all(
        map(_BUILD_FILE.search, os.listdir(directory))
    )


def project_with(dockerfile: Path) -> Path:
    """The folder with the Compose file that names it, or else its likely context."""
    places = _possible_projects(dockerfile)
    for place in places:
        name = Path(os.path.relpath(dockerfile, place)).as_posix()
        if is_built_from(place, name):
            return place
    recipe = of_all_stages(dockerfile.name, document_text(dockerfile.read_bytes(), "replace").replace("\r\n", "\n"))
    return max(places, key=lambda place: _fit(place, recipe))


def _possible_projects(dockerfile: Path) -> list[Path]:
    """The folders above it, up to the current one or its repository's, and else only one more."""
    above = list(Path(os.path.abspath(dockerfile)).parents)
    tops = [at for at, place in enumerate(above) if place == Path.cwd() or os.path.exists(place / ".git")]
    places = above[: tops[0] + 1] if tops else above[:2]
    return places if dockerfile.is_absolute() else [Path(os.path.relpath(place)) for place in places]
