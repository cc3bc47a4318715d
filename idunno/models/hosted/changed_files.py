"""Which of the files that a model writes are a loss when its process ends, and what keeps them."""

from __future__ import annotations

import posixpath
import re
import shlex
from collections.abc import Callable, Iterable, Sequence
from pathlib import Path, PurePosixPath
from typing import Final

from idunno.base.errors import InvalidArgument
from idunno.models.hosted.companions import database_of, folder_advice, has_companions, marked
from idunno.models.hosted.volumes import check_volume

NAMES_SHOWN: Final = 5
_FOLDERS: Final = re.compile(
    r"(.*[._-])?(logs?|caches?)|__pycache__|te?mp|tmp\w{8}|\.?matplotlib.*|torchinductor_.*|hsperfdata_.*|joblib"
    r"|nltk_data|scikit_learn_data|tfhub_modules|catboost_info|ultralytics|models--.*"
    r"|\.(config|ipython|keras|easyocr|paddleocr|u2net|nv)"
)
"""Logs, temporary folders, and those in which libraries keep their caches and settings."""
_FILES: Final = re.compile(
    r".*\.(log([._-][\d._-]+)?(\.gz)?|pyc|tmp|lock|pid)|.*-(shm|journal)|(__autograph_generated_file|tmp)\w{8}(\..*)?"
    r"|(.*[._-])?(caches?(\.[\w-]+)?|logs?(\.(txt|jsonl))?)"
    r"|\.((ba|a|z)?sh|python|node_repl|psql|mysql|sqlite)_history|\.(lesshst|viminfo|wget-hsts|rhistory)"
)
"""A table such as audit_log.db or log.csv counts as data. The history of a shell does not."""
_GRADIO_TEMPORARY: Final = re.compile(r"(.*/)?gradio/[\da-f]{40,64}/[^/]+")
"""Gradio's copy of an upload or a result. In the sandbox, TMPDIR has no name that shows that."""
_GENERATED: Final = re.compile(r"[\d_-]+|.*[\da-f]{8}.*")
"""The name of a folder for one day, session or collection."""
_SYSTEM_FOLDERS: Final = ("/etc", "/opt", "/home", "/var/lib", "/usr/local")


def is_data(path: str) -> bool:
    """Whether the relative path is not that of a log, a cache or a temporary file."""
    if _GRADIO_TEMPORARY.fullmatch(path):
        return False
    *folders, name = path.lower().split("/")
    return not _FILES.fullmatch(name) and not any(map(_FOLDERS.fullmatch, folders))


def family_of(path: str) -> tuple[str, ...]:
    """What files have in common that an app writes in the same way: their folder and suffix."""
    *folders, name = path.split("/")
    return *("*" if _GENERATED.fullmatch(one) else one for one in folders), posixpath.splitext(name)[1]


def listed(files: Sequence[str]) -> str:
    shown = ", ".join(files[:NAMES_SHOWN])
    return f"{shown} and more files" if len(files) > NAMES_SHOWN else shown


def path_to_keep(
    file: str, working: str, home: str, has_code: Callable[[str], bool], *, is_duckdb: bool = False
) -> str:
    """The path for a volume that keeps the file, and the others that the app writes beside it. All
    arguments are absolute, as is the folder that `has_code` gets. A database that first needs a
    folder is `marked`."""
    path = PurePosixPath(file)
    too_wide = {parent for one in (working, home, *_SYSTEM_FOLDERS) for parent in PurePosixPath(one, "file").parents}
    generated = [one for one in path.parents if one not in too_wide and _GENERATED.fullmatch(one.name)]
    folder = (generated[-1] if generated else path).parent
    if folder not in too_wide and not has_code(str(folder)):
        path = folder
    elif is_duckdb or has_companions(file):
        path = PurePosixPath(marked(file))
    if working != "/" and path.is_relative_to(working):
        return str(path.relative_to(working))
    return f"~/{path.relative_to(home)}" if home != "/" and path.is_relative_to(home) else str(path)


def has_sources(folder: str) -> bool:
    try:
        return any(path.suffix in (".py", ".R", ".html", ".css") for path in Path(folder).iterdir())
    except OSError:  # the app has removed it
        return False


def is_within(path: str, volumes: Iterable[str]) -> bool:
    """Whether one of a volume's paths has this one. `/app/data` is taken to be `data`."""
    places = [str(one) for one in (PurePosixPath(path), *PurePosixPath(path).parents)]
    return any(
        one == place or (one.startswith("/") and one.endswith(f"/{place}"))
        for one in map(posixpath.normpath, volumes)
        for place in places
    )


def how_to_keep(model: str, paths: Sequence[str]) -> str:
    """The remedy, with its command."""
    databases = sorted({database_of(path) for path in paths if has_companions(path)})
    others = [path for path in paths if not any(_belongs_to(path, one) for one in databases)]
    commands = [_command_to_keep(model, others)] if others or not databases else []
    return "; ".join([*commands, *map(folder_advice, databases)])


def _belongs_to(path: str, database: str) -> bool:
    """Chroma has a folder for each collection."""
    folder = PurePosixPath(path).parent
    is_collection = folder.parent == PurePosixPath(database).parent and _GENERATED.fullmatch(folder.name)
    return database_of(path) == database or bool(is_collection)


def volumes_for(paths: Sequence[str]) -> tuple[str, ...]:
    """The values of `--volume` that keep these paths, as far as that is safe."""
    databases = [database_of(path) for path in paths if has_companions(path)]
    chosen: list[str] = []
    for path in sorted(filter(_is_valid, paths)):  # a folder comes before its files
        if not (is_within(path, chosen) or any(_belongs_to(path, one) for one in databases)):
            chosen.append(path)
    return tuple(chosen)


def _command_to_keep(model: str, paths: Sequence[str]) -> str:
    flags = " ".join(f"--volume {shlex.quote(path)}" for path in volumes_for(paths) or ["PATH"])
    return f"`idunno config {model} {flags}` keeps such files"


def _is_valid(path: str) -> bool:
    try:
        check_volume([path], 0)
    except InvalidArgument:
        return False
    return True
