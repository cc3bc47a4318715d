"""Decides whether a new version would find the files that an earlier one has fetched."""

from __future__ import annotations

import hashlib
from collections.abc import Mapping, Sequence
from typing import Final

from idunno.base.errors import InvalidArgument
from idunno.models.fetched.record import Index
from idunno.models.findings import Refusal
from idunno.models.hosted.downloads import CACHE_VARIABLES

_NAMES_A_CACHE: Final = ("HOME", "NLTK_DATA", *CACHE_VARIABLES)


class Misfit(Exception):
    """The fetched files cannot serve a new version. Its text completes "because ..."."""

    def refusal(self) -> InvalidArgument:
        return Refusal.without_fetch(
            f"the files that were fetched earlier cannot be kept, because {self}: add `--fetch` to download them "
            "again, or `--no-fetch` to do without them"
        )


def places_of(variables: Mapping[str, str], directory: str, user: str = "") -> dict[str, str]:
    """As in Index."""
    places = {name: value for name, value in variables.items() if name in _NAMES_A_CACHE}
    return places | {"the working directory": directory, "the image's USER": user}


def hash_of(texts: Sequence[str]) -> str:
    return hashlib.sha256(ascii(list(texts)).encode()).hexdigest()[:16]


def check_way(index: Index, *, is_container: bool) -> None:
    """Raises Misfit."""
    if index.files and index.is_container != is_container:
        old, new = ("the sandbox", "a container") if is_container else ("a container", "the sandbox")
        raise Misfit(f"they are for {old}, and this version runs in {new}")


def check_places(index: Index, places: Mapping[str, str]) -> None:
    """Raises Misfit."""
    for name in sorted({*index.places, *places}):
        if index.files and index.places.get(name) != places.get(name):
            raise Misfit(f"{name} has changed, so the project would look for them elsewhere")
