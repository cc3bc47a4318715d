"""The paths of an image's configuration and layers among the files of a version."""

from __future__ import annotations

from typing import Final

IMAGE_FOLDER: Final = ".idunno-image/"
LAYER_LIST_PATH: Final = f"{IMAGE_FOLDER}layers"
"""Only clients read it. Versions from before 0.7.0 have none."""
BASE_RECORD_PATH: Final = f"{IMAGE_FOLDER}base"
"""Only clients read it. A version has one if its next image can be made without a build."""


def config_path(image: str) -> str:
    return f"{IMAGE_FOLDER}{image}.json"


def layer_path(digest: str) -> str:
    return f"{IMAGE_FOLDER}{digest}.tar"
