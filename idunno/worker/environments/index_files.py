"""The wheels for all Pythons, from the index pages that pip reads in this process.

pip itself drops a wheel for another Python at once.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Mapping
from contextlib import suppress
from functools import cache
from importlib import import_module
from typing import Any, Final
from urllib.parse import unquote

from packaging.utils import InvalidWheelFilename, parse_wheel_filename
from packaging.version import InvalidVersion, Version

from idunno.models.known import pythons
from idunno.models.requirements.lines import name_of
from idunno.worker.environments.wheel_tags import can_install

LIMIT_CHARACTERS_MAX: Final = 200
_allows: Final = cache(pythons.allows)


class IndexFiles:
    """Files are only noted, and parsed on demand: most requirements fit the first Python."""

    def __init__(self) -> None:
        self._new: list[tuple[str, object]] = []
        self._limits = defaultdict[str, dict[str, str]](dict)  # the Requires-Python of each wheel, by package

    def add(self, url: str, limit: object) -> None:
        """`limit`: whatever the page has. An invalid one must not fail the install."""
        self._new.append((url, limit))

    def watch_pip(self) -> None:
        """Call this after pip_shortcuts.install, or its filter would come first."""

        def watching(parse: Callable[..., Any], url_key: str, limit_key: str) -> Callable[..., Any]:
            def add_and_parse(entry: Mapping[str, Any], *arguments: Any, **named: Any) -> Any:
                self.add(entry.get(url_key) or "", entry.get(limit_key))
                return parse(entry, *arguments, **named)

            return add_and_parse

        def add_and_evaluate(this: Any, one: Any) -> Any:
            if one.is_file:  # a folder of wheels has no page
                self.add(one.url, one.requires_python)
            return evaluate(this, one)

        link = import_module("pip._internal.models.link").Link
        link.from_json = watching(link.from_json, "url", "requires-python")
        link.from_element = watching(link.from_element, "href", "data-requires-python")
        evaluator = import_module("pip._internal.index.package_finder").LinkEvaluator
        evaluate, evaluator.evaluate_link = evaluator.evaluate_link, add_and_evaluate

    def releases(self, name: str, python: str) -> set[Version]:
        """Those of a package that have a wheel for this machine and Python."""
        self._sort_new()
        found = set()
        for file, limit in self._limits[name].items():
            with suppress(InvalidWheelFilename, InvalidVersion):
                if _allows(limit, python) and can_install(file, python):
                    found.add(parse_wheel_filename(file)[1])
        return found

    def _sort_new(self) -> None:
        for url, limit in self._new:
            file = unquote(url.partition("#")[0].partition("?")[0].rpartition("/")[2])
            if file.endswith(".whl"):
                is_valid = isinstance(limit, str) and len(limit) <= LIMIT_CHARACTERS_MAX
                self._limits[name_of(file.partition("-")[0])][file] = str(limit) if is_valid else ""
        self._new.clear()
