"""Finds the fetched files that a change of the project may outdate.

A library's cache is keyed by what the code asks for. An app usually tests only whether its own file
exists, so it would keep an old index, an old trained model, or the download of an old URL.
"""

from __future__ import annotations

import re
from collections import defaultdict
from collections.abc import Iterable, Mapping
from pathlib import Path
from typing import Final

from idunno.models.fetched.fitting import hash_of
from idunno.models.kinds.digests import file_digest

MODULE_BYTES_READ: Final = 10**6
OF_A_LIBRARY: Final = re.compile(
    r"(^|/)((models|datasets|spaces)--[^/]+|huggingface|torch/hub|nltk_data|(site|dist)-packages|var/cache"
    r"|data-gym-cache|fastembed_cache|tfhub_modules)/|(^|/)CACHEDIR\.TAG$"
)
_HIDDEN_FOLDER: Final = re.compile(r"(^|/)\.(cache/[^/]+|(?!cache/)[^/]+)/")
_COMPUTED: Final = re.compile(r"\.(pkl|pickle|joblib|faiss|np[yz]|db|sqlite3?)$|index|store|cached_examples/")
_NO_INPUT: Final = re.compile(
    r"(?i)(^|/)(\.|tests?/|templates/|requirements|dockerfile|(docker-)?compose\.|(model|pyproject)\.toml)"
    r"|^(readme|license|changelog)|\.(css|[jt]sx?|ipynb|lock|pyc)$"
)
_SAVES: Final = re.compile(rb"\.(save\w*|dump|persist|export|write_(index|text)|to_(csv|json|parquet|pickle))\(")
_URL: Final = re.compile(rb"https?://[^\s'\"]+")
_NAMES_AN_INPUT: Final = re.compile(r"(?i)model|weights|revision|data|docs|url")


def app_files(fetched: Iterable[str]) -> list[str]:
    """Those outside the caches and settings of libraries."""
    others = (path for path in fetched if not OF_A_LIBRARY.search(path))
    return sorted(path for path in others if _COMPUTED.search(path) or not _HIDDEN_FOLDER.search(path))


def input_hashes(files: Mapping[str, Path], variables: Mapping[str, str]) -> dict[str, str]:
    """As in Index. Unless the code saves something, only its URLs count. Raises OSError."""
    names = sorted(name for name in files if not _NO_INPUT.search(name))
    saves = any(_SAVES.search(_code(files[name])) for name in names if name.endswith(".py"))
    parts = defaultdict[str, list[str]](list)
    for name in names:
        top, slash, _ = name.partition("/")
        if saves or not name.endswith(".py"):
            parts[top + slash].append(ascii((name, file_digest(files[name]))))
        elif urls := _URL.findall(_code(files[name])):
            parts[top + slash].append(ascii(urls))
    parts.update({f"${name}": [value] for name, value in variables.items() if _NAMES_AN_INPUT.search(name)})
    return {name: hash_of(texts) for name, texts in parts.items()}


def _code(module: Path) -> bytes:
    with module.open("rb") as file:
        return file.read(MODULE_BYTES_READ)
