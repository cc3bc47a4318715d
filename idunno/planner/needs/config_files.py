"""The strings in a project's own configuration files, where many name their models."""

from __future__ import annotations

import configparser
import json
import tomllib
from collections import deque
from pathlib import Path
from typing import Final, NamedTuple

from idunno.base.text import document_text

SUFFIXES: Final = (".yaml", ".yml", ".json", ".toml", ".ini", ".cfg")
FILES_MAX: Final = 8
BYTES_MAX: Final = 32 * 1024
"""A larger file is data."""
VALUES_MAX: Final = 2000
"""Of one file. YAML's references can make them endless."""


class Entry(NamedTuple):
    """A string, and the keys that lead to it."""

    keys: tuple[str, ...]
    value: str


def entries_in(path: Path) -> list[Entry]:
    """None for a file that cannot be read: the app reports that itself."""
    entries: list[Entry] = []
    waiting = deque[tuple[tuple[str, ...], object]]([((), _content(path))], maxlen=VALUES_MAX)
    for _ in range(VALUES_MAX):
        if not waiting:
            break
        keys, value = waiting.popleft()
        if isinstance(value, str):
            entries.append(Entry(keys, value))
        elif isinstance(value, dict):
            waiting.extend(((*keys, str(key)), one) for key, one in value.items())
        elif isinstance(value, list):
            waiting.extend((keys, one) for one in value)
    return entries


def _content(path: Path) -> object:
    import yaml  # few projects need it

    try:
        if path.stat().st_size > BYTES_MAX:
            return None
        text = document_text(path.read_bytes())
        if path.suffix in (".ini", ".cfg"):
            parser = configparser.RawConfigParser()
            parser.read_string(text)
            return {name: dict(section) for name, section in parser.items()}
        if path.suffix == ".toml":
            return tomllib.loads(text)
        return json.loads(text) if path.suffix == ".json" else yaml.safe_load(text)
    except OSError, ValueError, RecursionError, configparser.Error, yaml.YAMLError:
        return None
