"""Gives each key of a service one form, and merges definitions by Compose's rules."""

from __future__ import annotations

import posixpath
import re
from collections.abc import Sequence
from dataclasses import replace
from typing import Any, Final, NamedTuple

from idunno.planner.compose.values import EMPTY, Unreadable, Value

type Definition = dict[str, Any]
"""A mapping of a Compose file, whose scalars are Values or None."""

_REPLACED_WHOLE: Final = ("command", "entrypoint", "test")
_SHORT_VOLUME: Final = re.compile(r"(?:((?:[A-Za-z]:(?=[\\/].*:))?[^:]*):)?([^:]*)(?::(.*))?", re.DOTALL)


class Mount(NamedTuple):
    """A volume of a service, as it may be shown."""

    source: str  # a path of the project begins with "."
    target: str
    is_read_only: bool
    is_temporary: bool = False


def merged(base: Any, own: Any, key: str = "") -> Any:
    """`own` on top of `base`. Neither is changed."""
    if key in _REPLACED_WHOLE and not isinstance(own, dict):
        return own
    if isinstance(base, dict) and isinstance(own, dict):
        if key in ("environment", "args"):  # here None means the user's own value
            return base | own
        return base | {name: merged(base.get(name), value, name) for name, value in own.items()}
    if isinstance(base, list) and isinstance(own, list):
        return base + own
    return base if own is None else own


def without(node: Any, path: Sequence[str]) -> Any:
    """A copy that lacks the key at this path."""
    if not path:
        return {}
    if not isinstance(node, dict) or path[0] not in node:
        return node
    if len(path) == 1:
        return {key: value for key, value in node.items() if key != path[0]}
    return node | {path[0]: without(node[path[0]], path[1:])}


def normalized(service: Definition, directory: str) -> Definition:
    """The long form, with paths from the project's top. Lists whose items replace each other become
    mappings. Raises Unreadable."""
    result = dict(service)
    for key, node in service.items():
        if node is None:
            continue
        match key:
            case "build":
                result[key] = _build(node, directory)
            case "environment":
                result[key] = _variables(node, key)
            case "env_file":
                files = [long_form(one, "path") for one in items(node)]
                result[key] = [one | {"path": path_in(directory, scalar(one.get("path"), key))} for one in files]
            case "depends_on" | "networks" if not isinstance(node, dict):
                result[key] = {scalar(one, key).shown: {} for one in items(node)}
            case "volumes":
                result[key] = dict(_mount(one, directory) for one in items(node))
    return result


def scalar(node: Any, key: str) -> Value:
    if node is not None and not isinstance(node, Value):
        raise Unreadable(f"`{key}` has a list or mapping in the place of a string")
    return node or EMPTY


def mapping(node: Any, key: str) -> Definition:
    if node is not None and not isinstance(node, dict):
        raise Unreadable(f"`{key}` is not a mapping")
    return node or {}


def items(node: Any) -> list[Any]:
    if node is None:
        return []
    return node if isinstance(node, list) else [node]


def long_form(node: Any, main_key: str) -> Definition:
    return node if isinstance(node, dict) else {main_key: node}


def is_true(node: Any) -> bool:
    return isinstance(node, Value) and node.text.lower() in ("true", "yes", "y", "on")


def path_in(directory: str, path: Value) -> Value:
    """A path from the project's top. A URL, or a path in the home folder, stays as it is."""
    if re.match(r"~|\w+://|git@", path.text):
        return path
    text, shown = (posixpath.normpath(posixpath.join(directory, one)) for one in (path.text, path.shown))
    return replace(path, text=text, shown=shown)


def _build(node: Any, directory: str) -> Definition:
    build = dict(long_form(node, "context"))
    if build.get("context") is not None:
        build["context"] = path_in(directory, scalar(build["context"], "build"))
    if "args" in build:
        build["args"] = _variables(build["args"], "args")
    return build


def _variables(node: Any, key: str) -> dict[str, Value | None]:
    if isinstance(node, dict):
        return {name: None if value is None else scalar(value, key) for name, value in node.items()}
    variables: dict[str, Value | None] = {}
    for item in (scalar(one, key) for one in items(node)):
        name, equals, text = item.text.partition("=")
        shown_name, _, shown = item.shown.partition("=")
        if name != shown_name:  # names are public
            raise Unreadable(f"`{key}` takes a name from {shown_name}: write NAME=VALUE")
        if name:
            variables[name] = Value(text, shown, item.written.partition("=")[2], item.uses) if equals else None
    return variables


def _mount(node: Any, directory: str) -> tuple[str, Mount]:
    """A volume, with the real target that identifies it."""
    if isinstance(node, dict):
        source, target, kind = (scalar(node.get(key), "volumes") for key in ("source", "target", "type"))
        real_target = target.text
        mount = Mount(source.shown, target.shown, is_true(node.get("read_only")), kind.text == "tmpfs")
    else:
        volume = scalar(node, "volumes")
        _, real_target, modes = _volume_parts(volume.text)
        shown_source, shown_target, _ = _volume_parts(volume.shown)
        mount = Mount(shown_source, shown_target, "ro" in modes.split(","))
    if mount.source.startswith(".") and directory:
        mount = mount._replace(source="./" + posixpath.normpath(f"{directory}/{mount.source}"))
    return posixpath.normpath(real_target), mount


def _volume_parts(text: str) -> tuple[str, ...]:
    found = _SHORT_VOLUME.fullmatch(text)
    assert found, "every part of the pattern is optional"
    return found.groups("")
