"""Models in MLflow, a bucket or the file store.

Only a `str` names one. A gateway and a watched folder deploy a `Path`, so no user can make a node
connect anywhere, or read with the node's rights."""

from __future__ import annotations

import asyncio
import os
import re
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import replace
from pathlib import Path
from typing import Final

from idunno.base.errors import InvalidArgument
from idunno.client.connection.base import Base
from idunno.client.files.remote import as_remote, is_in_bucket, local_copy
from idunno.client.files.transfer import Progress
from idunno.client.hub.sources import source_of
from idunno.client.sources import mlflow
from idunno.client.sources.provenance import (
    Resolved,
    fingerprint_of_identity,
    fingerprints_of_version,
)
from idunno.models.kinds import FoundModel
from idunno.models.kinds.repositories import Choices
from idunno.planner.builds.places import archive_in, is_image
from idunno.planner.runs.options import ProjectOptions
from idunno.plugins.connectors.registry import connector_of, without_secrets

_STORED: Final = re.compile(r"(?:sdfs:|idunno://)/*(.*)", re.DOTALL)
_SCHEME: Final = re.compile(r"[A-Za-z][A-Za-z0-9+_-]+:/{0,2}")
_OTHER_SCHEMES: Final = ("example:", "hf:", "openai:", "http:", "https:")


def is_remote(path: object) -> bool:
    if not isinstance(path, str) or os.path.exists(path):
        return False
    return is_in_bucket(path) or path.startswith(mlflow.PREFIXES) or _STORED.match(path) is not None


async def resolve(client: Base, path: str | os.PathLike[str] | Resolved) -> Resolved:
    """Look up an alias. Raises InvalidArgument, and as `mlflow.resolve` does."""
    if isinstance(path, Resolved):
        return path
    if not isinstance(path, str):
        return Resolved(Path(path))
    if is_image(path):
        return Resolved(path, "" if archive_in(path) else path)
    if not is_remote(path):
        _check_scheme(path)
        return Resolved(path)
    if is_in_bucket(path):
        return Resolved(path, without_secrets(path))
    if stored := _STORED.match(path):
        return Resolved(path, f"sdfs:{stored[1]}")
    return await mlflow.resolve(path, client._deadline(mlflow.STALL_S).total_s)


def _check_scheme(path: str) -> None:
    if (scheme := _SCHEME.match(path)) and not path.lower().startswith(_OTHER_SCHEMES) and not os.path.exists(path):
        raise InvalidArgument(
            f"a model cannot be deployed from {scheme[0]} (unsupported scheme): give a local path, sdfs:, s3://, "
            "models:/, runs:/, image: or hf:"
        )


@asynccontextmanager
async def fetched(
    client: Base, resolved: Resolved, api: str, choices: Choices, progress: Progress | None, project: ProjectOptions
) -> AsyncIterator[FoundModel]:
    """A model that `is_remote`. Its files exist until the block ends."""
    from idunno.planner.projects.find import find_project

    url = str(resolved.path)
    connector, stored = connector_of(url), _STORED.match(url)
    shown = "/".join(url.split("/")[:3]) if connector else "sdfs:" if stored else resolved.source
    with local_copy(shown) as folder:
        if connector is not None:
            from idunno.client.sources import bucket  # it imports model kinds

            path = await bucket.fetch_model(url, folder, progress)
        elif stored:
            from idunno.client.sources.stored import fetch_model  # it imports model kinds

            path = await fetch_model(client, stored[1], folder, progress)
        else:
            path = await mlflow.download(url, folder, client._deadline(mlflow.STALL_S).total_s, progress)
        found = await asyncio.to_thread(find_project, path, api, choices, project)
        yield as_remote(found, path, folder, shown)


def with_options(resolved: Resolved, project: ProjectOptions) -> Resolved:
    """Options change a model's files, so its identity no longer stands for them."""
    return replace(resolved, identity="") if project.flags() else resolved


async def provenance(resolved: Resolved, found: FoundModel, api: str, choices: Choices) -> tuple[str, str]:
    """The source and the fingerprint that the version records."""
    if source_of(resolved.path) is not None:
        origin = found.origin()
        return origin.source, fingerprint_of_identity(origin.source, api, origin.choices)
    if resolved.identity:
        return resolved.source, fingerprint_of_identity(resolved.identity, api, choices)
    (fingerprint,) = await asyncio.to_thread(fingerprints_of_version, found)
    return resolved.source, fingerprint
