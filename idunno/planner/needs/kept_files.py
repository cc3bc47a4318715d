# Finds the files in which a project keeps what its users send: databases, indexes and uploads.
#
# Rule 1: only a path that a function writes, and that the code reads again, counts. A volume limits
#         an app to one process, and would keep a shipped file from changing with a deploy.
from __future__ import annotations

import ast
import posixpath
import re
from collections.abc import Iterator, Mapping
from typing import Final, NamedTuple

from idunno.base.errors import InvalidArgument
from idunno.models.hosted.changed_files import is_data
from idunno.models.hosted.companions import has_companions
from idunno.models.hosted.volumes import check_volume, normal_path
from idunno.models.kinds.syntax_trees import nodes_of
from idunno.models.known import weights
from idunno.planner.needs.code import BY_FILE, Call, Code
from idunno.planner.needs.django_settings import django_databases
from idunno.planner.needs.own_files import own_files
from idunno.planner.projects.folder import joined

PATHS_MAX: Final = 8
_CHANGES_ROWS: Final = re.compile(r"(?is)\s*((insert|replace)( or \w+)? into|update \w+\s+set|delete from)\s")
_FILE_URL: Final = re.compile(r"(?:sqlite|duckdb)(?:\+\w+)?:///([^?]+)")
_ADDS_VECTORS: Final = r".*\.(add|upsert|insert|(add|from)_(documents|texts)|upload_\w+|create_table)"
_OPENS_STORE: Final = r"chromadb\.PersistentClient|lancedb\.connect"


class KeptPath(NamedTuple):
    """A file, or a folder with a slash at its end, and a module that writes there."""

    path: str
    file: str
    obstacle: str = ""  # why a volume there would harm the app
    needs_folder: bool = False  # it is a database with files beside it


def kept_paths(code: Code, directory: str, environment: Mapping[str, str] | None = None) -> list[KeptPath]:
    """Relative to the app's working directory, which is `directory` in the project. `environment`:
    as for `django_databases`. Raises OSError."""
    files = [KeptPath(*one) for one in (*django_databases(code, environment or {}), *own_files(code))]
    paths: dict[str, KeptPath] = {}
    for written in (*_databases(code), *_key_value_stores(code), *_vector_stores(code), *files):
        if path := _volume_for(code, written.path, directory):
            needs_folder = not path.endswith("/") and (written.needs_folder or has_companions(path))
            paths.setdefault(path, KeptPath(path, written.file, _obstacle(code, path, directory), needs_folder))
    folders = [path for path in paths if path.endswith("/") and not paths[path].obstacle]
    outermost = [path for path in paths if not any(path.startswith(one) for one in folders if one != path)]
    return [paths[path] for path in sorted(outermost)[:PATHS_MAX]]


def _obstacle(code: Code, path: str, directory: str) -> str:
    name = joined(directory, path)
    if shipped := next(filter(weights.OF_A_VERSION.search, _files_in(code, name)), ""):
        return f"a volume there would keep {shipped} from changing"
    if _is_removed(code, name, directory):
        return "the code removes that folder, which a volume does not allow"
    try:
        check_volume([normal_path(path)], 0)
    except InvalidArgument:
        return "a volume cannot have that path"
    return ""


def _is_removed(code: Code, name: str, directory: str) -> bool:
    removed = (path for call in code.calls(r"shutil\.rmtree") for path in code.strings(call.argument(0)))
    return any(_in_project(path, directory) == name for path in removed)


def _in_project(path: str, directory: str) -> str:
    if BY_FILE in path:
        return joined(f".{path.rpartition(BY_FILE)[2]}")
    return joined(directory, path)


def _volume_for(code: Code, written: str, directory: str) -> str:
    """The file's folder if that has nothing else of the project; "" if it needs no volume."""
    name = _in_project(written, directory)
    if not name or re.search(r"[*:$]|^\.\.", name) or not name.isprintable():
        return ""
    is_folder, parent = written.endswith("/"), posixpath.dirname(name)
    if not is_data(f"{name}/_" if is_folder else name):
        return ""
    is_alone = all(f"{one}/".startswith(f"{name}/") for one in _files_in(code, parent))
    is_too_wide = parent in ("", directory) or parent.startswith("/") or parent.endswith("~")
    if is_alone and not is_too_wide and (not is_folder or _is_removed(code, name, directory)):
        name, is_folder = parent, True
    if any(one.endswith(".py") for one in _files_in(code, name)):
        return ""
    path = name if name.startswith("/") else posixpath.relpath(name, directory or ".")
    return f"{path}/" if is_folder else path


def _files_in(code: Code, folder: str) -> list[str]:
    return [name for name in code.files if name.startswith(f"{folder}/") and "/." not in name]


def _databases(code: Code) -> Iterator[KeptPath]:
    statements = (one for call in code.later_calls(r".*\.(execute\w*|sql)") for one in code.patterns(call.argument(0)))
    if not (
        any(map(_CHANGES_ROWS.match, statements)) or code.later_calls(r"(?i).*(session|db)\.add(_all)?|.*\.to_sql")
    ):
        return
    for call in code.calls(r"(sqlite3|aiosqlite|duckdb)\.connect"):
        for path in code.strings(call.argument(0, "database")):
            yield KeptPath(path, call.file, needs_folder=call.name == "duckdb.connect")
    for file, tree in code.trees.items():
        texts = nodes_of(tree, ast.Constant, ast.JoinedStr, ast.BinOp)
        for url in (found for node in texts for text in code.strings(node) if (found := _FILE_URL.match(text))):
            is_duckdb = url[0].startswith("duckdb")
            is_in_instance = not is_duckdb and code.importers("flask_sqlalchemy") and not code.has(url[1], file)
            yield KeptPath(posixpath.join("instance" if is_in_instance else "", url[1]), file, needs_folder=is_duckdb)


def _key_value_stores(code: Code) -> Iterator[KeptPath]:
    """The names of a shelf's files depend on the libraries of its Python."""
    for call in code.calls(r"shelve\.open|dbm(\.\w+)?\.open"):
        flags = code.strings(call.argument(1, "flag")) or ["c" if call.name == "shelve.open" else "r"]
        if {"c", "w"} & {flag[0] for flag in flags} and (call.argument(None, "writeback") or _sets_items(code)):
            paths = code.strings(call.argument(0, "filename", "file"))
            yield from (KeptPath(path, call.file, needs_folder=True) for path in paths)
    for call in code.calls(r"tinydb\.TinyDB"):
        if code.later_calls(r".*\.(insert(_multiple)?|upsert|update)"):
            yield from (KeptPath(path, call.file) for path in code.strings(call.argument(0, "path")))


def _sets_items(code: Code) -> bool:
    """Whether a request may."""
    items = (node for node in code.nodes if isinstance(node, ast.Subscript) and not isinstance(node.ctx, ast.Load))
    return not all(map(code.runs_at_start, items))


def _vector_stores(code: Code) -> Iterator[KeptPath]:
    if not code.later_calls(_ADDS_VECTORS):
        return
    folders = [(call, call.argument(0, "path", "uri") or ast.Constant("chroma")) for call in code.calls(_OPENS_STORE)]
    others = [
        *(
            (call, call.argument(None, "persist_directory", "persist_dir"))
            for call in filter(_may_persist, code.calls(".*"))
        ),
        *((call, call.argument(None, "path")) for call in code.calls(r"qdrant_client\.\w+")),
        *((call, call.argument(0, "folder_path")) for call in code.later_calls(r".*\.save_local")),
    ]
    for call, argument in (*folders, *others):
        yield from (KeptPath(f"{path}/", call.file) for path in code.strings(argument))
    for call in code.later_calls(r"faiss\.write_index"):
        yield from (KeptPath(path, call.file) for path in code.strings(call.argument(1)))


def _may_persist(call: Call) -> bool:
    """Chroma's own settings ignore their folder, unless another one turns it on."""
    return not call.name.startswith("chromadb.") or bool(call.argument(None, "is_persistent", "chroma_db_impl"))
