# The files that a client of Triton sends with `load`.
from __future__ import annotations

import binascii
from typing import Any, Final

import msgspec

from idunno.plugins.protocols.interface.errors import InvalidArgument
from idunno.plugins.protocols.json_values import decode_json

FILE: Final = "file:"
UNSUPPORTED_SETTINGS: Final = ("ensemble_scheduling", "sequence_batching", "reshape", "label_filename")
"""Triton settings that cannot be ignored without changing the outputs."""


class _Load(msgspec.Struct):
    parameters: Any = None


def load_files(body: bytes) -> dict[str, bytes]:
    """The files of the highest version by their names in its folder; none for a plain `load`.
    Raises InvalidArgument."""
    given = _parameters(body)
    versions: dict[int, dict[str, Any]] = {}
    for name in (name for name in given if name.startswith(FILE)):
        version, _, path = name.removeprefix(FILE).partition("/")
        if not (version.isascii() and version.isdigit() and len(version) < 19 and path):
            raise InvalidArgument(f"{name[:80]!r} is not of the form {FILE}VERSION/NAME")
        versions.setdefault(int(version), {})[path] = given[name]
    if "config" in given:
        if not versions:
            raise InvalidArgument("a config without files changes nothing here: see `idunno apply --help`")
        _check_config(given["config"])
    return {path: _content(path, text) for path, text in versions[max(versions)].items()} if versions else {}


def _parameters(body: bytes) -> dict[str, Any]:
    """Clients send an empty body, or JSON with more than anybody needs. Raises InvalidArgument."""
    if not body.strip():
        return {}
    given = decode_json(body, _Load, lambda why: InvalidArgument(f"the body is not a JSON object: {why}")).parameters
    return given if isinstance(given, dict) else {}


def _check_config(text: Any) -> None:
    for setting in UNSUPPORTED_SETTINGS:
        if f'"{setting}"' in str(text):
            raise InvalidArgument(f"the config's {setting} is not supported: see `idunno docs model-toml`")


def _content(path: str, text: Any) -> bytes:
    if not isinstance(text, str) or not text:
        raise InvalidArgument(f"the file {path[:80]!r} has no content: send it as base64 over HTTP, not over gRPC")
    try:
        return binascii.a2b_base64(text, strict_mode=True)
    except ValueError as error:
        raise InvalidArgument(f"the file {path[:80]!r} is not base64: {error}") from error
