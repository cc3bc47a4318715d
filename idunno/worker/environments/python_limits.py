"""Finds the newer Python that pins need, from the index pages that pip reads in this process.

pip cannot tell: it drops a wheel for another Python by its tag, before it reads Requires-Python.
"""

from __future__ import annotations

import platform
import sys
from collections import defaultdict
from collections.abc import Callable, Mapping
from contextlib import suppress
from functools import cache
from importlib import import_module
from typing import Any, Final
from urllib.parse import unquote

from packaging.specifiers import SpecifierSet
from packaging.utils import InvalidWheelFilename, parse_wheel_filename
from packaging.version import InvalidVersion

from idunno.models.known import pythons

LIMIT_CHARACTERS_MAX: Final = 200
_NEWER_PYTHONS: Final = [f"3.{minor}" for minor in range(sys.version_info.minor + 1, 30)]


class PythonLimits:
    """The Requires-Python of each file in an index that excludes this Python."""

    def __init__(self) -> None:
        self._by_url: dict[str, str] = {}

    def add(self, url: str, limit: object) -> None:
        """`limit`: whatever the page has. An invalid one must not fail the install."""
        if isinstance(limit, str) and len(limit) <= LIMIT_CHARACTERS_MAX and _excludes_this_python(limit):
            self._by_url[url] = limit

    def watch_pip(self) -> None:
        """Call this after pip_shortcuts.install, or its filter would come first."""

        def watching(parse: Callable[..., Any], url_key: str, limit_key: str) -> Callable[..., Any]:
            def add_and_parse(entry: Mapping[str, Any], *arguments: Any, **named: Any) -> Any:
                self.add(entry.get(url_key) or "", entry.get(limit_key))
                return parse(entry, *arguments, **named)

            return add_and_parse

        link = import_module("pip._internal.models.link").Link
        link.from_json = watching(link.from_json, "url", "requires-python")
        link.from_element = watching(link.from_element, "href", "data-requires-python")

    def newer_python(self, pins: Mapping[str, SpecifierSet]) -> str:
        """The oldest one that all such pins allow; "" if no pin needs one, or none fits."""
        by_package, allowed = self._limits_of(pins), _NEWER_PYTHONS
        for limits in by_package.values():
            allowed = [one for one in allowed if any(pythons.allows(limit, one) for limit in limits)]
        return allowed[0] if by_package and allowed else ""

    def _limits_of(self, pins: Mapping[str, SpecifierSet]) -> dict[str, set[str]]:
        found: dict[str, set[str]] = defaultdict(set)
        for url, limit in self._by_url.items():
            file = url.partition("#")[0].partition("?")[0].rpartition("/")[2]
            with suppress(InvalidWheelFilename, InvalidVersion):  # such as a source archive
                name, version, _, _ = parse_wheel_filename(unquote(file))
                if name in pins and pins[name].contains(version):
                    found[name].add(limit)
        return found


@cache
def _excludes_this_python(limit: str) -> bool:
    return not pythons.allows(limit, platform.python_version())
