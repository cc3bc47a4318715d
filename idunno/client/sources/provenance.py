"""Where a version comes from, and how `apply` recognises it later."""

from __future__ import annotations

import json
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import asdict, dataclass, replace
from pathlib import Path

import msgspec
from blake3 import blake3

from idunno.models.findings import Finding
from idunno.models.hosted.access import NO_ACCESS, Access
from idunno.models.hosted.needs import StatedNeeds
from idunno.models.kinds import FoundModel
from idunno.models.kinds.files import ENTRY, made_file
from idunno.models.kinds.interface import ModelFile
from idunno.models.kinds.repositories import Choices


@dataclass(frozen=True, slots=True)
class Resolved:
    """A model after any alias was looked up. `deploy` takes it in place of a path."""

    path: str | Path
    source: str = ""
    """What the version records."""
    identity: str = ""
    """Stands for the content. "": only the files tell."""
    followed: str = ""
    """As in PastDeploy."""
    inherits_needs: bool = True
    """From the serving version, unless they are stated."""
    is_unattended: bool = False
    """As in DeployModel."""


def fingerprint_of_identity(identity: str, api: str, choices: Choices) -> str:
    return _hash({"identity": identity, "api": api, **asdict(choices)})


def fingerprint_of_files(found: FoundModel) -> str:
    """Raises OSError."""
    return _hash({file.name: _content_hash(file) for file in found.files})


def fingerprints_of_version(found: FoundModel, wordings: Iterable[Sequence[str]] = ()) -> list[str]:
    """Its fingerprint, for which differences do not count. Then those that release 0.6.0 would have
    recorded with each of these lists of differences. Raises OSError."""
    hashes = {file.name: _content_hash(file) for file in found.files}
    fingerprints = []
    for differences in ((), *wordings):
        files = with_differences(found, differences).files
        fingerprints.append(_hash(hashes | {file.name: _content_hash(file) for file in files if file.name == ENTRY}))
    return fingerprints


def with_differences(found: FoundModel, sentences: Sequence[str], findings: Sequence[Finding] = ()) -> FoundModel:
    """The version, with these in the ENTRY that discovery has written for an app."""
    files = {file.name: file for file in found.files}
    if ENTRY not in files or files[ENTRY].path or (start := found.run_files.launch.start) is None:
        return found
    start = msgspec.structs.replace(start, differences=tuple(sentences), findings=tuple(findings))
    entry = json.loads(files[ENTRY].content)
    entry["launch"]["start"] = msgspec.to_builtins(start, order="sorted")
    files[ENTRY] = made_file(ENTRY, json.dumps(entry).encode())
    return replace(found, files=list(files.values()))


def fingerprint_with(fingerprint: str, given: StatedNeeds, access: Access = NO_ACCESS) -> str:
    """The same model on other nodes, or with other secrets or ports, is another deploy."""
    if fingerprint and access:
        fingerprint = _hash({"model": fingerprint, "secrets": access.secrets, "ports": access.ports})
    if not fingerprint or given == StatedNeeds():
        return fingerprint
    if given.gpus or given.gpu_memory:
        fingerprint = _hash({"model": fingerprint, "gpus": given.gpus, "gpu_memory": given.gpu_memory})
    return _hash({"model": fingerprint, "require": given.require, "device": given.device})


def _hash(fields: Mapping[str, object]) -> str:
    return blake3(json.dumps(fields, sort_keys=True).encode()).hexdigest(16)


def _content_hash(file: ModelFile) -> str:
    hasher = blake3(file.content)
    if file.path is not None:
        with file.path.open("rb") as content:
            while piece := content.read(1024 * 1024):
                hasher.update(piece)
    return hasher.hexdigest()
