# The files that stay on their owner's machine, whether they lie beside a model or an app.
#
# Rule 1: credentials stay even if the code names them.
# Rule 2: so do the tables and databases that Git ignores. They are a developer's own, with
#         customers, test users and logins.
# Rule 3: other data that Git ignores, and settings with a password, stay unless code names them.
# Rule 4: `!PATH` in .idunnoignore sends any file.
from __future__ import annotations

import os
import re
from collections.abc import Callable, Collection, Iterator, Mapping
from contextlib import suppress
from functools import cache
from pathlib import Path
from typing import TYPE_CHECKING, Final

from idunno.base.text import document_text
from idunno.models.hosted.companions import is_duckdb
from idunno.models.kinds.contents import head
from idunno.models.kinds.ignore_file import IgnoreFile
from idunno.models.known.credential_files import has_password, is_credential_file, is_credential_store

if TYPE_CHECKING:
    from pathspec import GitIgnoreSpec

CREDENTIALS: Final = "credentials"
IGNORED_DATA: Final = "data that Git ignores"
TABLES: Final = (
    r"\.(csv|tsv|jsonl|ndjson|parquet|feather|arrow|avro|orc|arff|xls[xm]?|ods|sqlite3?|db|duckdb|dump)"
    r"(\.(gz|bz2|xz|zst)|-(wal|shm|journal)|\.wal)?$"
)
DATA: Final = re.compile(
    rf"(?i){TABLES}|\.(zip|tar|tar\.gz|tgz|rar|7z)$|(^|/)(data|datasets?|uploads?|logs?)/(?!.*\.py$)"
)
PAGES: Final = re.compile(r"(?i)(^|/)(static|templates?|public|assets)/")
_RECORDS: Final = re.compile(r"(?i)\.(json|xml|sql|log|bak|ipynb)$")
_OF_A_LIBRARY: Final = re.compile(r"(?i)model|config|tokeni[sz]er|vocab|_tokens|modules|manifest|static|dist/|build/")
"""A library may open these beside the weights or pages that the code names."""
_SQLITE_HEADER: Final = b"SQLite format 3\0"
_PAGE_BYTES_MIN: Final = 512
"""A database has whole pages, so most other files need not be opened."""
_READ_BYTES_MAX: Final = 1024 * 1024


def private_files(root: Path, files: Mapping[str, Path], named: Callable[[], Collection[str]]) -> dict[str, str]:
    """Why each of these files of a folder stays. `named`: those that the code names; to find
    them takes long, so it is called only if needed. Raises InvalidArgument, OSError."""
    named, is_ignored, ignore = cache(named), _ignored_by_git(root), IgnoreFile(root)
    found = dict.fromkeys(credentials_among(root, files), CREDENTIALS)
    for name, path in files.items():
        if name in found or ignore.sends(name):
            continue
        is_page = PAGES.search(name)
        may_be_data = (DATA.search(name) or _RECORDS.search(name)) and not (is_page or _OF_A_LIBRARY.search(name))
        may_have_login = not (is_page or name.endswith(".py"))
        if (_is_table(path) and is_ignored(name)) or (may_be_data and is_ignored(name) and name not in named()):
            found[name] = IGNORED_DATA
        elif may_have_login and has_password(name, lambda one: _text(files[one])) and name not in named():
            found[name] = CREDENTIALS
    return found


def credentials_among(root: Path, files: Mapping[str, Path]) -> Iterator[str]:
    """Those of rule 1. If .env is a link to config/live, then that file is one. Raises
    InvalidArgument, OSError."""
    ignore = IgnoreFile(root)
    beside = (one for folder in {root, *(path.parent for path in files.values())} for one in folder.glob(".*"))
    targets = {os.path.realpath(one) for one in beside if is_credential_store(one.name) and one.is_symlink()}
    for name, path in files.items():
        is_store = any(is_credential_store(str(one)) for one in (name, *Path(name).parents[:-1]))
        is_target = bool(targets) and os.path.realpath(path) in targets
        if (is_store or is_target or is_credential_file(name, lambda one: _text(files[one]))) and not ignore.sends(
            name
        ):
            yield name


def ignored_tables(root: Path, names: Collection[str]) -> list[str]:
    """The files of rule 2 among these. Raises OSError."""
    is_ignored = _ignored_by_git(root)
    return [name for name in names if _is_table(root / name) and is_ignored(name)]


def _text(path: Path) -> str:
    return head(path, _READ_BYTES_MAX).replace(b"\0", b"").decode("latin-1")


def _is_table(path: Path) -> bool:
    if re.search(TABLES, path.name, re.IGNORECASE):
        return True
    if not (size := path.stat().st_size) or size % _PAGE_BYTES_MIN:
        return False
    start = head(path, len(_SQLITE_HEADER))
    return start == _SQLITE_HEADER or is_duckdb(start)


def _ignored_by_git(root: Path) -> Callable[[str], bool]:
    """A test for the files of a folder. If Git ignores that folder as a whole, as it often does
    with models/, only the rules within it count."""
    root, rules_in = root.resolve(), cache(_rules_in)

    def is_ignored(path: Path, top: Path, slash: str = "") -> bool:
        """The nearest .gitignore with a matching line decides."""
        folders = (one for one in path.parents if one.is_relative_to(top))
        verdicts = (rules_in(one).check_file(f"{path.relative_to(one)}{slash}").include for one in folders)
        return next((one for one in verdicts if one is not None), False)

    @cache
    def top() -> Path:
        repository = next((one for one in (root, *root.parents) if (one / ".git").exists()), root)
        return root if is_ignored(root, repository, "/") else repository

    return lambda name: is_ignored(root / name, top())


def _rules_in(folder: Path) -> GitIgnoreSpec:
    from pathspec import GitIgnoreSpec

    return GitIgnoreSpec.from_lines(_valid_lines(folder))


def _valid_lines(folder: Path) -> Iterator[str]:
    """Git skips an invalid pattern, at which the library would raise."""
    from pathspec import GitIgnoreSpec

    for path in filter(Path.is_file, (folder / ".git/info/exclude", folder / ".gitignore")):
        for line in document_text(path.read_bytes(), "replace").splitlines():
            with suppress(ValueError, re.error):
                GitIgnoreSpec.from_lines([line])
                yield line
