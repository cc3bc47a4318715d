"""Shell text as a list of simple commands. All branches count here; steps.py follows them."""

from __future__ import annotations

import re
import shlex
from collections.abc import Iterator, Sequence
from typing import Final

from idunno.models.hosted.variables import LINE_LENGTH_MAX

type Words = tuple[str, ...]

LINES_MAX: Final = 2000
ASSIGNMENT: Final = re.compile(r"([A-Za-z_]\w*)=(.*)", re.DOTALL)
SUBSTITUTION: Final = r"\$\((?:[^()]|\((?:[^()]|\([^()]*\))*\))*\)|`[^`]*`"
_TOKEN: Final = re.compile(
    r"(?P<skipped>#.*|[\d&]?>+\s*(?:&\d|/dev/\w+))"  # a comment, or a redirection that makes no file
    r"|[\d&]?[<>]+\s*[^\s;&|]*"
    r"|(?P<operator>[;&|]+)"
    rf"""|(?:{SUBSTITUTION}|"(?:\\.|[^"\\])*"|'[^']*'|\\.|[^\s;&|<>])+"""
)
_KEYWORD: Final = re.compile(r"if|then|else|elif|fi|while|until|do|done|esac|[!{}]|[^(=]+\)")  # or a label of `case`


def lines_of(text: str) -> list[str]:
    """The lines without comments, each joined with its continuations."""
    kept = "\n".join(line for line in map(str.strip, text.splitlines()) if line and not line.startswith("#"))
    return [line[:LINE_LENGTH_MAX] for line in kept.replace("\\\n", " ").splitlines()[:LINES_MAX]]


def commands_of(text: str) -> Iterator[Words]:
    for line in lines_of(text):
        words: list[str] = []
        for token in _TOKEN.finditer(f"{line}\n;"):
            if token["operator"]:
                if words:
                    yield tuple(words)
                words = []
            elif not token["skipped"] and (words or not _KEYWORD.fullmatch(token[0])):
                words.append(" ".join(words_of(token[0])))


def words_of(text: str) -> Words:
    try:
        return tuple(shlex.split(text))
    except ValueError:  # a quote is not closed
        return tuple(text.split())


def assignments(words: Sequence[str]) -> dict[str, str]:
    """The words of the form NAME=VALUE."""
    return {found[1]: found[2] for found in map(ASSIGNMENT.fullmatch, words) if found}
