# How a worker installs the lines of a stored requirements.txt.
#
# Why: they are a comment in that file, because its content alone names an environment.
from __future__ import annotations

import platform
from typing import Final

import msgspec

from idunno.base.errors import InvalidArgument
from idunno.base.text import some_of
from idunno.models.known.pythons import allows, release_name
from idunno.models.requirements import NAME, applies, directives

_PREFIX: Final = "# idunno installs: "


class Lock(msgspec.Struct, frozen=True, omit_defaults=True):
    """The lock file that the lines come from."""

    name: str
    pythons: tuple[str, ...] = ()  # specifiers, of which one must hold
    environments: tuple[str, ...] = ()  # markers, of which one must hold
    package_pythons: dict[str, str] = {}  # a specifier for each "NAME ; MARKER"
    is_strict: bool = False  # its format forbids installing it where these do not hold
    has_setuptools: bool = False  # its tool's environments have setuptools without locking it
    is_for_one_system: bool = False  # it has only the dependencies that its author's system needs

    def mismatch(self, python: str = "") -> str:
        """Why the lock is not made for this platform or Python; "" if it is. `python`: as in
        `applies`."""
        python = python or platform.python_version()
        here = f"but the model has Python {release_name(python)}"
        # All patch releases have the same wheels, so a lock's hashes hold for them.
        admits = _admits_release if self.is_strict else allows
        if self.pythons and not any(admits(one, python) for one in self.pythons):
            return f"{self.name} is for Python {' or '.join(self.pythons)}, {here}"
        if self.environments and not any(applies(f";{marker}", python) for marker in self.environments):
            machine = f"{platform.system()} {platform.machine()}"
            return f"{self.name} is for {some_of(self.environments, 3)}, {here} on {machine}"
        for line, wanted in self.package_pythons.items():
            if applies(line, python) and not _admits_release(wanted, python):
                return f"{line.partition(' ;')[0]} in {self.name} is for Python {wanted}, {here}"
        return ""


class InstallOptions(msgspec.Struct, omit_defaults=True):
    """What a project's list says besides its packages."""

    lock: Lock | None = None
    added: list[str] = []  # packages whose dependencies are not among the locked lines
    private: list[str] = []  # packages that only their hashes tell from a namesake, so they never move
    public_indexes: list[str] = []  # URLs, for messages
    private_indexes: dict[str, str] = {}  # hosts by the fingerprints of URLs, which a worker's pip must have
    pre: bool = False
    no_index: bool = False
    keeps_pins: bool = False  # also those of releases that are known to fail

    def lines(self) -> list[str]:
        return [] if self == InstallOptions() else [_PREFIX + msgspec.json.encode(self).decode()]


def read_options(content: bytes) -> InstallOptions:
    """From a requirements.txt. Raises InvalidArgument."""
    try:
        return msgspec.json.decode(next(directives(content, _PREFIX), "{}"), type=InstallOptions)
    except (msgspec.MsgspecError, RecursionError) as error:
        raise InvalidArgument(f"the line `{_PREFIX}...` of {NAME} is damaged ({error}): delete it") from None


def _admits_release(specifier: str, python: str) -> bool:
    from packaging.specifiers import InvalidSpecifier, SpecifierSet

    try:
        return SpecifierSet(specifier).contains(python.rstrip("+"), prereleases=True)
    except InvalidSpecifier:  # the caller's message quotes it
        return False
