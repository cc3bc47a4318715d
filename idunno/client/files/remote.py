# Temporary copies of what is in an object store.
from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING

import msgspec

from idunno.base.errors import InvalidArgument
from idunno.models.hosted.web import WEB
from idunno.plugins.connectors.registry import connector_of

if TYPE_CHECKING:
    import tempfile

if TYPE_CHECKING:
    from idunno.models.kinds import FoundModel


@contextmanager
def local_copy(url: str, folder: tempfile.TemporaryDirectory[str] | None = None) -> Iterator[Path]:
    """A folder that stands for `url`, also in the block's errors. It is deleted after the block."""
    import tempfile

    with folder or tempfile.TemporaryDirectory(prefix="idunno-") as name:
        try:
            yield Path(name)
        except InvalidArgument as error:
            raise InvalidArgument(str(error).replace(name, url.rstrip("/"))) from None


def is_in_bucket(path: object) -> bool:
    """Only a `str` can be. A gateway and a watched folder deploy a `Path`, so no user can make a
    node connect."""
    connector = connector_of(path)
    return connector is not None and connector.kind == "store"


def as_remote(found: FoundModel, path: Path, folder: Path, shown: str) -> FoundModel:
    """The model in `path`, whose messages say `shown` for the temporary `folder`. Raises
    InvalidArgument."""
    if found.runtime == WEB and path.is_file():  # its templates were not fetched
        raise InvalidArgument(f"{path} is a web app: deploy its project's folder")
    notes = [text.replace(str(folder), shown) for text in found.notes]
    findings = [msgspec.structs.replace(one, text=one.text.replace(str(folder), shown)) for one in found.findings]
    return replace(found, notes=notes, findings=findings)
