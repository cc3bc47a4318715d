"""The requirements.txt of a version, with what its comments tell a worker."""

from __future__ import annotations

from collections.abc import Sequence
from functools import cached_property

from idunno.models.requirements import OWN_PACKAGES, are_installed, read_mode, read_preferences, read_requirements
from idunno.models.requirements.install_options import InstallOptions, read_options
from idunno.models.requirements.python_choice import PythonChoice, read_choice


class StoredRequirements:
    """The reader of that file. Each part is parsed on first use, and may raise InvalidArgument."""

    def __init__(self, content: bytes) -> None:
        self._content = content

    @cached_property
    def lines(self) -> Sequence[str]:
        return read_requirements(self._content)

    @cached_property
    def preferences(self) -> Sequence[Sequence[str]]:
        return read_preferences(self._content)

    @cached_property
    def mode(self) -> str:
        """RELAX, FIT or ""."""
        return read_mode(self._content)

    @cached_property
    def options(self) -> InstallOptions:
        return read_options(self._content)

    @cached_property
    def python(self) -> PythonChoice:
        return read_choice(self._content)

    def are_met_by_own_packages(self) -> bool:
        """Whether the file allows this Python's packages, and names their versions."""
        if not self._content.startswith(OWN_PACKAGES.encode()):
            return False
        preferred = [preference[0] for preference in self.preferences] if self.mode else []
        return are_installed([*self.lines, *preferred])
