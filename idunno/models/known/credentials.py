"""Recognises credentials in a project's commands, by their names and forms."""

from __future__ import annotations

import re
from typing import Final

_NAME: Final = r"(?:key|secret|token(?!izer|s)|pass|pwd|_pw|private|signing|auth|cred|bearer|dsn|salt|webhook)"
_VALUE: Final = re.compile(
    rf"""(?i)((?:{_NAME}[\w-]{{0,40}}["'\]]*\s*[=:,]|-[\w-]{{0,40}}{_NAME}[\w-]{{0,40}} | -(?:u|-user) (?=\S+:))"""
    r"""\s*(?:["']?(?:bearer|basic|token) )?)\S+"""
)
_FORM: Final = re.compile(r"(?<=://)[^\s/]+(?=@)|(?<=\?)\w+=\S+|(?<![A-Za-z0-9])[A-Za-z0-9]{24,}")
"""A URL's user or query, and a long random word."""


def is_credential(name: str, value: str) -> bool:
    return bool(re.search(_NAME, name, re.IGNORECASE)) or "@" in value or redacted(value) != value


def redacted(text: str) -> str:
    return _FORM.sub("***", _VALUE.sub(r"\1***", text))
