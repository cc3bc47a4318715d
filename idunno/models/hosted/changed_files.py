"""Which of the files that a model writes are a loss when its process ends."""

from __future__ import annotations

import re
from collections.abc import Sequence
from typing import Final

REMEDY: Final = "keep lasting data in a database"
NAMES_SHOWN: Final = 5
_FOLDERS: Final = re.compile(
    r"(.*[._-])?(logs?|caches?)|__pycache__|te?mp|tmp\w{8}|\.?matplotlib.*|torchinductor_.*|hsperfdata_.*|joblib"
    r"|nltk_data|scikit_learn_data|tfhub_modules|catboost_info|ultralytics|models--.*"
    r"|\.(config|keras|easyocr|paddleocr|u2net|nv)"
)
"""Logs, temporary folders, and those in which libraries keep their caches and settings."""
_FILES: Final = re.compile(
    r".*\.(log([._-][\d._-]+)?(\.gz)?|pyc|tmp|lock|pid)|.*-(shm|journal)|(__autograph_generated_file|tmp)\w{8}(\..*)?"
    r"|(.*[._-])?(caches?(\.[\w-]+)?|logs?(\.(txt|jsonl))?)"
)
"""A table such as audit_log.db or log.csv counts as data."""


def is_data(path: str) -> bool:
    """Whether the relative path is not that of a log, a cache or a temporary file."""
    *folders, name = path.lower().split("/")
    return not _FILES.fullmatch(name) and not any(map(_FOLDERS.fullmatch, folders))


def listed(files: Sequence[str]) -> str:
    shown = ", ".join(files[:NAMES_SHOWN])
    return f"{shown} and more files" if len(files) > NAMES_SHOWN else shown
