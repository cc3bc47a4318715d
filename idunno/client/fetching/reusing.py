"""Gives a version fetched files: new ones, an export's, or those of the serving version."""

from __future__ import annotations

import hashlib
import json
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path

from idunno.base.errors import InvalidArgument
from idunno.base.text import one_line, some_of
from idunno.client.fetching.project import Project
from idunno.models.fetched import listing
from idunno.models.fetched.archives import Archive, FetchedFiles
from idunno.models.fetched.fitting import Misfit, check_places, check_way
from idunno.models.fetched.layers import digests_of, with_fetched_layers
from idunno.models.fetched.record import INDEX_PATH, PROJECT, Index, index_in
from idunno.models.fetched.selection import folders_above
from idunno.models.fetched.staleness import app_files
from idunno.models.findings import Finding, Kind, Remedy
from idunno.models.kinds import FoundModel
from idunno.models.kinds.files import ENTRY, made_file
from idunno.planner.runs.supplied import unfetched


def with_files(project: Project, fetched: FetchedFiles, scratch: Path) -> FoundModel:
    """Raises Misfit, InvalidArgument, OSError."""
    found, index = project.found, fetched.index
    check_way(index, is_container=project.is_container)
    check_places(index, project.places())
    found = replace(found, fetched=fetched)
    if found.image is None:
        _check_kinds(project, index)
        return replace(found, findings=unfetched(found.findings, index.files))
    if set(index.archives) <= set(digests_of(found.image.config_bytes)):  # it has them already, or there are none
        if index.archives:
            _check_kinds(project, index)
        return replace(found, fetched=FetchedFiles(index))

    image, restoring = with_fetched_layers(found.image, project.layers, index, scratch)
    files = {file.name: file for file in found.files}
    entry = json.loads(files[ENTRY].content)
    entry["launch"]["container"]["image"] = image.id
    files[ENTRY] = made_file(ENTRY, json.dumps(entry).encode())
    fetched = replace(fetched, archives=[*fetched.archives, restoring])
    return replace(found, image=image, files=list(files.values()), fetched=fetched)


def _check_kinds(project: Project, index: Index) -> None:
    """A worker prefers the project's own file, but cannot merge a file with a folder."""
    own = _own_files(project)
    for paths, others in ((own, set(index.files)), (set(index.files), own)):
        if both := {folder for path in paths for folder in folders_above(path)} & others:
            raise Misfit(f"the project now has another kind of file at {listing.shown(min(both), index)}")


def _own_files(project: Project) -> set[str]:
    if project.is_container:
        return set(project.image_paths.files)
    return {f"{PROJECT}/{file.name}" for file in project.found.files}


def new_downloads(project: Project, index: Index) -> list[str]:
    """The calls in the source that it did not have when the files were fetched."""
    calls = [one for digest, one in project.download_hashes(index.only).items() if digest not in index.downloads]
    return [f"{one.what} ({one.file}, line {one.line})" for one in calls]


def _why_outdated(project: Project, index: Index) -> str:
    """Names the files that the app may have made from inputs that have changed; "" if none."""
    own = _own_files(project)
    made = [listing.shown(path, index) for path in app_files(index.files) if path not in own]
    if not made:
        return ""
    changed = sorted({one_line(name) for name, _ in index.inputs.items() ^ project.inputs.items()})
    return f"{some_of(made, 3)} may be out of date after the change of {some_of(changed, 3)}" if changed else ""


def reuse_warnings(project: Project, index: Index) -> Iterator[Finding]:
    if why := _why_outdated(project, index):
        text = f"the fetched {why}: if one depends on the other, deploy with `--fetch`"
        yield Finding(Kind.OTHER, "", text, Remedy(fetch=True))
    if new := new_downloads(project, index):
        text = f"the code now downloads {some_of(new, 3)}, which was not fetched: add `--fetch`"
        yield Finding(Kind.OTHER, "", text, Remedy(fetch=True))
    if own := [listing.shown(path, index) for path in sorted(_own_files(project) & index.files.keys())]:
        yield Finding.plain(f"the project now has its own {some_of(own, 3)}, which replaces the fetched one")


def exported_files(folder: Path) -> FetchedFiles:
    """Those that `export --models` has written. Raises InvalidArgument, OSError."""
    index = index_in((folder / INDEX_PATH).read_bytes())
    digests = () if index.is_container else index.archives
    archives = [Archive(digest, folder / index.path_of(digest)) for digest in digests]
    for archive in archives:
        with archive.path.open("rb") as file:
            if hashlib.file_digest(file, "sha256").hexdigest() != archive.digest:
                raise InvalidArgument(f"{archive.path} is damaged: export the model again")
    return FetchedFiles(index, archives)
