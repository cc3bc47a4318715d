"""Spares pip work that cannot change its choice of wheels (decision 97).

Like pip_hooks.py, this works with all releases of pip that pyproject.toml admits. The caches
end with pip's process.
"""

from __future__ import annotations

import gc
import re
from collections.abc import Callable, Mapping, Set
from functools import cache
from importlib import import_module
from itertools import product
from typing import Any, Final

COLLECT_AFTER_OBJECTS: Final = 200_000
"""pip keeps most of what it allocates, so frequent garbage collections find little."""
_TAGS: Final = re.compile(r"-([a-z\d_.]+)-([a-z\d_.]+)-([a-z\d_.]+)\.whl$")


def install(python: str) -> None:
    """Call this before anything else imports pip's modules, which bind the functions by name."""
    gc.set_threshold(COLLECT_AFTER_OBJECTS)
    _cache("pip._vendor.packaging.version", "parse")
    _cache("pip._internal.utils.packaging", "check_requires_python")
    _cache("pip._internal.metadata.importlib._dists", "Requirement")
    _skip_useless_links(python)


def is_useless(url: str, supported: Set[tuple[str, ...]]) -> bool:
    """Whether it is plainly a source archive, or a wheel without a `supported` tag. pip judges
    all other files."""
    path = url.partition("#")[0].partition("?")[0]
    if match := _TAGS.search(path.rpartition("/")[2]):
        return supported.isdisjoint(product(*(part.split(".") for part in match.groups())))
    return path.endswith(".tar.gz")


def _cache(module: str, function: str) -> None:
    names = vars(import_module(module))
    names[function] = cache(names[function])


def _skip_useless_links(python: str) -> None:
    """Most files of a compiled package are for other platforms. pip would parse the link of each,
    and search a list of 900 tags for it. A worker only ever resolves for its own platform."""
    tags = frozenset(import_module("pip._internal.utils.compatibility_tags").get_supported(python.replace(".", "")))
    supported = {(tag.interpreter, tag.abi, tag.platform) for tag in tags}

    def skipping(parse: Callable[..., Any], key: str) -> Callable[..., Any]:
        def parse_useful(entry: Mapping[str, Any], *arguments: Any, **named: Any) -> Any:
            return None if is_useless(entry.get(key) or "", supported) else parse(entry, *arguments, **named)

        return parse_useful

    link = import_module("pip._internal.models.link").Link
    link.from_json = skipping(link.from_json, "url")
    link.from_element = skipping(link.from_element, "href")
    import_module("pip._internal.models.wheel").Wheel.supported = lambda self, _: not tags.isdisjoint(self.file_tags)
