"""Finds the files that a request writes, and that the app reads again. Nothing is run."""

from __future__ import annotations

import ast
import posixpath
import re
from collections import defaultdict
from collections.abc import Iterator
from typing import Final, NamedTuple

from idunno.models.kinds.code_paths import UNKNOWN
from idunno.planner.needs.call_paths import CallPaths
from idunno.planner.needs.code import Call, Code
from idunno.planner.projects.folder import joined

_OPENS: Final = r"((aiofiles|io|gzip|bz2|lzma|codecs)\.)?open|h5py\.File|zipfile\.ZipFile"
_OPENS_ITSELF: Final = r"(?!(aiofiles|io|gzip|bz2|lzma|codecs|os|PIL\.Image)\.open).*\.open"
"""A method of Path, which has the mode first."""
_WRITES: Final = (
    r".*\.(save(_(model|index|weights|npz|file))?|write_(text|bytes|csv|parquet|json|table)|tofile)"
    r"|.*\.to_(csv|pickle|parquet|json|excel|feather|hdf)|numpy\.save\w+|(.*\.)?joblib\.dump|cv2\.imwrite"
)
_RENAMES: Final = r"os\.(replace|rename)|shutil\.(move|copy(2|file)?)"
_TAKES_PATH_SECOND: Final = (
    rf"(.*\.)?joblib\.dump|torch\.save|safetensors\..*\.save_file|pandas\.to_pickle|pyarrow\..*\.write_table|{_RENAMES}"
)
_READS: Final = (
    r".*\.(load(txt|_(model|index|weights|npz|file|workbook))?|(read|scan)_(text|bytes|csv|pickle|parquet|json))"
    r"|.*\.read(_(excel|feather|hdf|table))?|numpy\.(fromfile|genfromtxt)|cv2\.imread|PIL\.Image\.open"
    r"|.*\.(send_file|FileResponse)"
)
_LISTS_FOLDER: Final = r"os\.(listdir|scandir|walk)|.*(send_from_directory|Directory(Loader|Reader)|\.iterdir|\.r?glob)"
_PATH_KEYWORDS: Final = ("file", "filename", "f", "path", "fname", "filepath", "path_or_buf", "filepath_or_buffer")
_ADDED_SUFFIXES: Final = {"numpy.save": ".npy", "numpy.savez": ".npz", "numpy.savez_compressed": ".npz"}
_TABLES: Final = (".json", ".jsonl", ".csv")
"""Training code writes other formats, so these count even where no way from a request is found."""
_BESIDE_AN_INDEX: Final = (*_TABLES, ".pkl", ".pickle", ".npy", ".txt")


class Written(NamedTuple):
    """A file, or a folder with a slash at its end, and a module that writes there."""

    path: str
    file: str


def own_files(code: Code) -> Iterator[Written]:
    """A folder that the app lists or serves, and a file that a later request or start reads."""
    opens = code.calls(f"{_OPENS}|{_OPENS_ITSELF}")
    writes = [call for call in opens if re.search("[wax+]", _mode(code, call))]
    writes += [*code.calls(_WRITES), *_renames(code)]
    if not (writes := [call for call in writes if not code.runs_at_start(call.node)]):
        return
    reads = [call for call in opens if not re.search("[wax]", _mode(code, call))] + code.calls(_READS)
    readers, writers = _by_path(code, reads), _by_path(code, writes)
    listed, call_paths = _by_path(code, code.calls(_LISTS_FOLDER)), CallPaths(code)
    tables = _BESIDE_AN_INDEX if code.later_calls(r"faiss\.write_index") else _TABLES
    for path, its_writes in writers.items():
        folder = posixpath.dirname(path.partition(UNKNOWN)[0]).rstrip("/")
        kept = path if UNKNOWN not in path else folder and f"{folder}/"
        if UNKNOWN in path and folder and folder in listed:
            yield Written(kept, its_writes[0].file)
        elif kept and path in readers:
            is_table = path.endswith(tables) and UNKNOWN not in path
            changes = [call for call in its_writes if is_table or call_paths.may_change(call.node, path)]
            if changes and _is_read_later(code, call_paths, path, its_writes, readers[path]):
                yield Written(kept, changes[0].file)


def _is_read_later(code: Code, call_paths: CallPaths, path: str, writes: list[Call], reads: list[Call]) -> bool:
    """Most uploads that are stored under their own names are the input of just one request."""
    if _is_file_name(code, path, writes):
        replacing = [call.node for call in writes if not re.search("[ax+]", _mode(code, call))]
        return any(call_paths.may_precede(call.node, replacing) for call in reads)
    is_upload = path.endswith(f"/{UNKNOWN}")
    return is_upload and any(call_paths.is_apart(call.node, [one.node for one in writes]) for call in reads)


def _renames(code: Code) -> list[Call]:
    """A careful app writes a new file, and renames it. A string's `replace` has two arguments."""
    of_paths = [call for call in code.calls(r".*\.(replace|rename)") if len(call.node.args) == 1]
    return [*code.calls(_RENAMES), *of_paths]


def _is_file_name(code: Code, path: str, writes: list[Call]) -> bool:
    """Among the many values that a variable may have, a word without a suffix is seldom one."""
    is_certain = UNKNOWN not in path and any(len(_paths(code, call)) == 1 for call in writes)
    return is_certain or bool(re.search(r"\.\w+$", path))


def _by_path(code: Code, calls: list[Call]) -> dict[str, list[Call]]:
    found = defaultdict[str, list[Call]](list)
    for call in calls:
        for path in _paths(code, call):
            found[joined(path)].append(call)
    return found


def _mode(code: Code, call: Call) -> str:
    """The letters of all modes that it may have."""
    position = 1 if re.fullmatch(_OPENS, call.name) else 0 if re.fullmatch(_OPENS_ITSELF, call.name) else None
    return "".join(code.strings(call.argument(position, "mode")))


def _paths(code: Code, call: Call) -> list[str]:
    """A method of Path has it before the dot."""
    function = call.node.func
    if call.name == "glob.glob":
        return list(map(posixpath.dirname, code.patterns(call.argument(0))))
    is_of_path = call.name.endswith(("_text", "_bytes", "iterdir", "glob")) or re.fullmatch(_OPENS_ITSELF, call.name)
    if isinstance(function, ast.Attribute) and is_of_path:
        return code.patterns(function.value)
    paths = code.patterns(call.argument(1 if re.fullmatch(_TAKES_PATH_SECOND, call.name) else 0, *_PATH_KEYWORDS))
    suffix = _ADDED_SUFFIXES.get(call.name, "")
    return [path if path.endswith(suffix) else path + suffix for path in paths]
