"""Which wheels this machine can install for a Python."""

from __future__ import annotations

from functools import cache


def can_install(file: str, python: str) -> bool:
    """`python`: such as "3.12". A wheel may also need a newer C library than this machine has."""
    from packaging.utils import InvalidWheelFilename, parse_wheel_filename

    try:
        return not _tags(python).isdisjoint(parse_wheel_filename(file)[3])
    except InvalidWheelFilename:  # pip says what is wrong with it
        return False


@cache
def _tags(python: str) -> frozenset[object]:
    from packaging.tags import compatible_tags, cpython_tags

    version, interpreter = tuple(map(int, python.split("."))), f"cp{python.replace('.', '')}"
    return frozenset([*cpython_tags(version, [interpreter]), *compatible_tags(version, interpreter)])
