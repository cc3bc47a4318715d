# Recognises a module with `load(folder)` and `predict(batch)`, or a folder with one. The code is
# parsed, never run.
#
# Rule 1: a single dog.py is uploaded with the files that share its stem (dog.npy), the files beside
#         it that it names in a string, and the modules beside it that it imports.
# Rule 2: a folder with an .onnx file is a Python model only if its model.py has both functions.
# Rule 3: data must not be uploaded by chance, and any word may be the name of a folder. So a
#         folder, or a file without a suffix, goes along only if the code uses it as a path.
# Rule 4: if the code names only some files of that folder, its other tables stay behind. The rest
#         goes along, because a library may open it, as with the weights beside an ONNX graph.
from __future__ import annotations

import ast
import glob
import json
import os
import re
from collections.abc import Iterator, Mapping
from dataclasses import replace
from pathlib import Path
from typing import Final

from idunno.base.errors import InvalidArgument
from idunno.base.text import some_of
from idunno.models import model_toml
from idunno.models.kinds.code_paths import CodePaths, imports
from idunno.models.kinds.files import ENTRY, REQUIREMENTS, files_in, found_file, model_file, only_file
from idunno.models.kinds.interface import Found, Kind, ModelFile
from idunno.models.kinds.syntax_trees import tree_of
from idunno.models.kinds.usage import module_files, modules_of, used_files

MODULE: Final = "model.py"
_TABLE: Final = re.compile(r"(?i)/.*\.(csv|tsv|jsonl|ndjson|parquet|feather|xlsx?|ods|sqlite3?|db)(\.gz|\.zip)?$")
"""Matches the name of a table in a subfolder."""


def find(path: Path, api: str) -> Found | None:
    function = api or "predict"
    entries = {"load", function} if api else {"load", function, "stream"}
    if path.is_dir():
        main = path / MODULE
        if any(path.glob("*.onnx")) and not (main.is_file() and _defines(main, {"load", function})):
            return None  # the scripts that exported the model
        module = main if main.is_file() and entries & _names(parsed(main)) else None
        module = module or only_file(path, lambda one: one.suffix == ".py" and _defines(one, {"load", function}))
        module = module or _exported_module(path, entries)
        return None if module is None else found_file(path, module, api=api)
    if path.suffix != ".py":
        return None
    if not entries & _names(parsed(path)):
        raise InvalidArgument(f"{path} has no function {function}(batch): see `idunno docs your-project`")
    found = found_file(path, path, api=api)
    siblings, doubtful = _sibling_files(path)
    files, notes = {file.name: file for file in (*siblings, *found.files)}, list(found.notes)
    if doubtful:
        notes.append(
            f"left behind, because {path.name} has the name but does not seem to use it as a path: {some_of(doubtful)}; "
            f'if the model needs that, write Path("{doubtful[0].rstrip("/")}")'
        )
    if tables := _unused_tables(path, siblings):
        files = {name: file for name, file in files.items() if name not in tables}
        notes.append(
            f"left behind, because {path.name} does not seem to read them: {some_of(sorted(tables))}; if the model "
            "needs one, name it in a string"
        )
    return replace(found, files=sorted(files.values(), key=lambda file: file.name != path.name), notes=notes)


def _exported_module(folder: Path, entries: set[str]) -> Path | None:
    """The module of an exported version that was deployed as a single file."""
    if not (folder / ENTRY).is_file():
        return None
    name = json.loads((folder / ENTRY).read_bytes()).get("entry")
    return next((one for one in folder.glob("*.py") if one.name == name and entries & _names(parsed(one))), None)


def parsed(module: Path) -> ast.Module:
    """Raises InvalidArgument."""
    try:
        return tree_of(module)
    except (SyntaxError, ValueError, RecursionError) as error:
        raise InvalidArgument(f"{module} is not valid Python: {error}") from None


def _defines(module: Path, names: set[str]) -> bool:
    """A broken script may lie beside a model of another kind, and is ignored."""
    try:
        return names <= _names(parsed(module))
    except InvalidArgument:
        return False


def _names(node: ast.AST) -> set[str]:
    """What a module defines or imports outside its functions and classes."""
    found: set[str] = set()
    for child in ast.iter_child_nodes(node):
        if isinstance(child, ast.FunctionDef | ast.AsyncFunctionDef | ast.ClassDef):
            found.add(child.name)
        elif isinstance(child, ast.alias):
            found |= {child.asname or child.name} - {"load"}  # usually joblib's or json's
        elif isinstance(child, ast.Name) and isinstance(child.ctx, ast.Store):
            found.add(child.id)
        else:
            found |= _names(child)
    return found


def _sibling_files(module: Path) -> tuple[list[ModelFile], list[str]]:
    """The files that go with a single module, and the names that stay behind in doubt."""
    folder = module.parent
    there = {name for name in os.listdir(folder) if not name.startswith(".")} - {model_toml.NAME, REQUIREMENTS}
    there -= {f"{module.stem}.toml", f"{module.stem}.{REQUIREMENTS}"}  # these are uploaded under other names
    new = {name for name in there if name.startswith(f"{module.stem}.") and (folder / name).is_file()}
    files, named, words = list[ModelFile](), set[str](), set[str]()
    while new:
        there -= new
        for name in sorted(new):
            path = folder / name
            files += files_in(path, f"{name}/") if path.is_dir() else [model_file(path, name)]
            named.update(path_candidates(parsed(path)) if path.suffix == ".py" else ())
        named &= there
        if not named:
            break
        paths = {file.name: folder / file.name for file in files}
        modules = modules_of(paths, [name for name in paths if "/" not in name])
        code = CodePaths(modules)
        used, words = set(_used_names(folder, modules, code)), set(map(_first_part, code.words()))
        new = {name for name in named if name in used or ("." in name and (folder / name).is_file())}
    return files, [name + "/" * (folder / name).is_dir() for name in sorted(named & words)]


def _unused_tables(module: Path, files: list[ModelFile]) -> set[str]:
    """The tables that nothing names, in folders of which the code names other files (rule 4)."""
    paths = {file.name: module.parent / file.name for file in files}
    tables = set(filter(_TABLE.search, paths))
    used = set(used_files(paths, [module.name], tables))
    packages = {_first_part(name) for name in used if name.endswith(".py")}  # they may load their data as resources
    folders = set(map(_first_part, used)) - packages
    return {name for name in tables - used if _first_part(name) in folders}


def _used_names(folder: Path, modules: Mapping[str, ast.Module], code: CodePaths) -> Iterator[str]:
    """What the code takes from the folder as the start of a path, or as a package."""
    for path in code.certain():
        yield re.sub(r"^([.*]/+)+", "", path).partition("/")[0]
    for path in code.passed() | {word for word in code.words() if not word.endswith("/")}:
        # "text/plain" is no path, unless there is such a file.
        is_relative = re.match(r"(\./)+\w|\w[^/]*/", path) and path.isprintable()
        if is_relative and any(glob.iglob(path, root_dir=folder)):
            yield _first_part(path)
    for module in {module for tree in modules.values() for module in imports(tree)}:
        # `import datasets` means the library, if the folder of that name has no such code.
        patterns = (name.removesuffix("py") + end for name in module_files(module) for end in ("py", "*so"))
        if any(any(glob.iglob(one, root_dir=folder)) for one in patterns if "/" in one):
            yield _first_part(module)


def _first_part(path: str) -> str:
    return path.removeprefix("./").lstrip("/").partition("/")[0]


def path_candidates(tree: ast.Module) -> Iterator[str]:
    """Names in a module that could be files or folders beside it."""
    for node in ast.walk(tree):
        if isinstance(node, ast.Constant) and isinstance(node.value, str):
            yield _first_part(node.value)
        elif isinstance(node, ast.Import | ast.ImportFrom):
            for name in [node.module or ""] if isinstance(node, ast.ImportFrom) else [one.name for one in node.names]:
                yield from (name.partition(".")[0], f"{name.partition('.')[0]}.py")


KIND: Final = Kind("python", find, "idunno.runtimes.python.load:load")
