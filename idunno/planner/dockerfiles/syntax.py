# The instructions of a Dockerfile, in forms that Docker and Podman 4.3 read alike.
#
# Rule 1: a user's text stays text. It begins no instruction, and no builder expands it.
from __future__ import annotations

import json
import posixpath
import re
import shlex
from collections.abc import Iterable, Mapping, Sequence
from typing import Final

from idunno.base.errors import InvalidArgument

APP: Final = "/app"
SECRETS: Final = "/run/secrets"
_PLAIN: Final = re.compile(r"[\w./][\w./:+,@=-]*", re.ASCII)
_INTERPRETED: Final = re.compile(r"""[][*?$\\"']|<<|^-""")
"""What COPY takes for a pattern, variable or option. The builders differ in how to escape it."""


def in_app(name: str) -> str:
    """Where the image has a file of the project."""
    return posixpath.normpath(posixpath.join(APP, name))


def can_copy(name: str) -> bool:
    return name.isprintable() and not _INTERPRETED.search(name)


def copy(names: Iterable[str]) -> list[str]:
    """Copies files, and folders whose names end with "/", to their own places. Raises
    InvalidArgument."""
    by_target: dict[str, list[str]] = {}
    for name in dict.fromkeys(names):
        if not can_copy(name):
            raise InvalidArgument(f"a Dockerfile cannot name the file {name!r}: rename it")
        by_target.setdefault(f"{posixpath.dirname(name) or '.'}/", []).append(name)
    lines = ([*sources, target] for target, sources in by_target.items())
    return [f"COPY {' '.join(words) if all(map(_PLAIN.fullmatch, words)) else _array(words)}" for words in lines]


def run(commands: Sequence[str], secrets: Iterable[str] = ()) -> str:
    """`commands`: shell text, in which users' words are quoted. Raises InvalidArgument."""
    mounts = " ".join(f"--mount=type=secret,id={name}" for name in secrets)
    script = " \\\n && ".join(map(_one_line, commands))
    return f"RUN {mounts} \\\n    {script}" if mounts else f"RUN {script}"


def env(variables: Mapping[str, str]) -> str:
    return "ENV " + " ".join(f"{name}={_word(value)}" for name, value in variables.items())


def workdir(name: str) -> str:
    return f"WORKDIR {_word(in_app(name))}"


def cmd(words: Sequence[str]) -> str:
    return f"CMD {_array(words)}"


def apt_install(packages: Iterable[str]) -> list[str]:
    return [
        "apt-get update",
        f"DEBIAN_FRONTEND=noninteractive apt-get install -y --no-install-recommends {shlex.join(packages)}",
        "rm -rf /var/lib/apt/lists/*",
    ]


def _array(words: Sequence[str]) -> str:
    return json.dumps(list(words), ensure_ascii=not "".join(words).isprintable())


def _word(text: str) -> str:
    if _PLAIN.fullmatch(text):
        return text
    escaped = re.sub(r'["$\\]', r"\\\g<0>", _one_line(text))
    return f'"{escaped}"'


def _one_line(text: str) -> str:
    if not text.replace("\t", " ").isprintable():
        raise InvalidArgument(f"a Dockerfile cannot hold the control character in {text[:120]!r}: remove it")
    return text
