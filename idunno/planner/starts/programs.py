"""What the other programs of a build or a start mean for an app."""

from __future__ import annotations

import posixpath
import re
from collections.abc import Collection
from typing import Final

from idunno.planner.starts.shell import ASSIGNMENT, Words

SYSTEM_LISTS: Final = ("packages.txt", "Aptfile", "apt.txt")
_HOUSEKEEPING: Final = re.compile(
    r"(useradd|adduser|groupadd|addgroup|usermod|chown|chmod|set|cd|ls|pwd|sleep|wait|exit|true|trap|case|test|\[\[?|:)( .*)?"
    r"|(echo|printf)\b[^>]*|\S+ --version|\S+ cache (purge|clean|clear).*"
    r"|(source|\.) \S*activate|(python[\d.]* -m )?(venv|virtualenv|compileall) .*"
    r"|(apt|apt-get|apk|yum|dnf) (-\S+ )*(update|upgrade|clean|autoremove|purge|remove|del)\b.*"
    r"|rm( -\w+)*( (/var|/tmp|/root|~|\$\w*CACHE)\S*)+|mkdir( -p)? /(\w+|usr/src/\w+)/?"
)
"""These set up users, folders and caches."""
_PACKAGE_MANAGER: Final = re.compile(
    r"(uv|poetry|pipenv|pdm) (sync|install|config|lock|export|venv|requirements)( (?!--(all-|with |extra|group)|-E)\S+)*"
)
"""These set up the project's listed packages."""
_FROM_LOCK: Final = re.compile(r"(uv|poetry|pipenv) (sync|install|export|requirements)\b.*")
_LOCKS: Final = {"uv": "uv.lock", "poetry": "poetry.lock", "pipenv": "Pipfile.lock"}
_SYSTEM_INSTALL: Final = re.compile(r"(?:sudo )?(?:apt|apt-get|apk|yum|dnf|microdnf) (?:-\S+ )*(?:install|add) (.*)")
_PIP_INSTALL: Final = re.compile(r"(?:python[\d.]* -m |uv )?pipx?[\d.]* (?:-\S+ )*(?:install|wheel) (.*)")
_PIP_OPTION: Final = re.compile(
    r"(?<!\S)((-[rcew]|--(requirement|constraint|prefix|target|wheel-dir|(default-)?timeout|trusted-host))[ =]\S+"
    r"|(?!--(extra-)?index)-\S+)"
)
_TOOL: Final = re.compile(r"(pip|setuptools|wheel|uv|poetry|pipenv|pdm|gunicorn|uvicorn|waitress)([\[<>=~].*)?|\./?")


def system_packages(words: Words) -> list[str]:
    found = _SYSTEM_INSTALL.fullmatch(_line(words))
    return [word for word in found[1].split() if not word.startswith(("-", "."))] if found else []


def is_installer(words: Words) -> bool:
    return bool(_PIP_INSTALL.fullmatch(line := _line(words)) or _PACKAGE_MANAGER.match(line))


def installed_lists(words: Words) -> list[str]:
    """The paths of the package lists that a program installs."""
    line = _line(words)
    if found := _PIP_INSTALL.fullmatch(line):
        return re.findall(r"(?<!\S)(?:-r|--requirement)[ =](\S+)", found[1])
    if found := _FROM_LOCK.fullmatch(line):
        return [_LOCKS[found[1]]]
    return []


def is_housekeeping(words: Words, added: Collection[str]) -> bool:
    """Whether an app runs alike without this program. `added`: the packages that idunno installs
    when an app imports them."""
    line = _line(words)
    names_index = any("://" in word for word in words)
    if found := _PIP_INSTALL.fullmatch(line):
        packages = _PIP_OPTION.sub("", found[1]).lower().split()
        return not names_index and all(one in added or _TOOL.fullmatch(one) for one in packages)
    if _PACKAGE_MANAGER.fullmatch(line):
        return not names_index
    return not line or bool(_HOUSEKEEPING.fullmatch(line))


def _line(words: Words) -> str:
    """Without the assignments before the program, and without its folder."""
    rest = list(words)
    while rest and ASSIGNMENT.fullmatch(rest[0]):
        del rest[0]
    return " ".join([posixpath.basename(rest[0]), *rest[1:]]) if rest else ""
