"""System packages, by distribution."""

from __future__ import annotations

import platform
from collections.abc import Sequence
from typing import NamedTuple


class Distribution(NamedTuple):
    """A Linux distribution, as os-release names it."""

    name: str = ""
    version: str = ""
    like: tuple[str, ...] = ()

    @property
    def has_apt(self) -> bool:
        return not {"debian", "ubuntu"}.isdisjoint((self.name, *self.like))

    @property
    def has_dnf(self) -> bool:
        return not {"fedora", "rhel"}.isdisjoint((self.name, *self.like))

    def how_to_install(self, packages: Sequence[str]) -> str:
        """The step that installs system packages, and removes none."""
        names = " ".join(packages)
        if self.has_apt:  # a new machine has no package lists
            return f"run `sudo apt update && sudo apt install --no-remove {names}`"
        if self.name == "amzn" and "podman" in packages:
            return f"run `sudo dnf install spal-release && sudo dnf install {names}`"
        return f"run `sudo dnf install {names}`" if self.has_dnf else f"install {' and '.join(packages)}"


def own_distribution() -> Distribution:
    """This machine's; one without a name if it has no os-release, as on macOS."""
    try:
        release = platform.freedesktop_os_release()
    except OSError:
        return Distribution()
    return Distribution(release["ID"], release.get("VERSION_ID", ""), tuple(release.get("ID_LIKE", "").split()))
