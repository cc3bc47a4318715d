"""The paths that stand for a container by themselves. Every deploy loads this module."""

from __future__ import annotations

import os
import re
from pathlib import Path
from typing import Final

from idunno.models.kinds.files import ENTRY
from idunno.models.kinds.run_files import RunFiles

IMAGE: Final = "image:"
EXPORTED_IMAGE: Final = "image.tar"
_ARCHIVE: Final = re.compile(r"([./~\\]|[A-Za-z]:[/\\]).*|.*\.(tar(\.\w+)?|tgz)", re.DOTALL)
_DOCKERFILE: Final = re.compile(r"(?i)(.*\.)?(docker|container)file([._-].*)?")
_OF_A_MODEL: Final = re.compile(
    r"(?i)\.(py|onnx|pkl|pickle|joblib|skops|json|ubj|txt|cbm|pt[h2]?|h5|keras|gguf|mar|bin|zip)"
)


def is_image(path: object) -> bool:
    """Only a `str` can name one."""
    return isinstance(path, str) and path.startswith(IMAGE) and not os.path.exists(path)


def archive_in(source: str) -> Path | None:
    """The file of "image:./saved.tar"; None for an image's name."""
    name = source.removeprefix(IMAGE)
    return Path(os.path.expanduser(name)) if _ARCHIVE.fullmatch(name) else None


def is_dockerfile(path: Path) -> bool:
    """A model's name may begin alike, as dockerfile_linter.onnx does."""
    return bool(_DOCKERFILE.fullmatch(path.name)) and not _OF_A_MODEL.fullmatch(path.suffix) and os.path.isfile(path)


def is_export(path: Path) -> bool:
    """Whether `export --models` has written a container version there. Raises InvalidArgument."""
    has_files = os.path.isfile(path / ENTRY) and os.path.isfile(path / EXPORTED_IMAGE)
    return has_files and RunFiles.in_folder(path).launch.container is not None


def implies_container(path: object) -> bool:
    if not isinstance(path, str | os.PathLike):
        return False
    return is_image(path) or is_dockerfile(Path(path)) or is_export(Path(path))
