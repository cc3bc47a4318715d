"""The commands with which a message tells the user to install something."""

from __future__ import annotations

import os
import platform
import shlex
import sys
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


def python_command(*arguments: str) -> str:
    """A command of this Python that may write to its environment."""
    needs_root = sys.prefix != sys.base_prefix and os.stat(sys.prefix).st_uid == 0 and os.geteuid() != 0
    command = shlex.join([sys.executable, *arguments])
    return f"sudo {command}" if needs_root else command


def pip_command(requirement: str) -> str:
    """The command that adds a package to this environment, whichever is active in the shell."""
    return python_command("-m", "pip", "install", requirement)


def extra_command(extra: str) -> str:
    """The command that adds an extra. Another environment's pip would look for idunno on PyPI,
    where that name is not ours."""
    return pip_command(f"idunno[{extra}]")
