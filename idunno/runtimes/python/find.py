# Recognises a module with `load(folder)` and `predict(batch)`, or a folder with one. The code is
# parsed, never run.
#
# Rule 1: a single dog.py is uploaded with the files that share its stem (dog.npy), the files and
#         folders beside it that it names in a string, and the modules beside it that it imports.
# Rule 2: a folder with an .onnx file is a Python model only if its model.py has both functions.
from __future__ import annotations

import ast
import os
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path
from typing import Final

from idunno.base.errors import InvalidArgument
from idunno.models import model_toml
from idunno.models.kinds.files import REQUIREMENTS, files_in, found_file, model_file, only_file
from idunno.models.kinds.interface import Found, Kind, ModelFile

MODULE: Final = "model.py"


def find(path: Path, api: str) -> Found | None:
    function = api or "predict"
    entries = {"load", function} if api else {"load", function, "stream"}
    if path.is_dir():
        main = path / MODULE
        if any(path.glob("*.onnx")) and not (main.is_file() and _defines(main, {"load", function})):
            return None  # the scripts that exported the model
        module = main if main.is_file() and entries & _names(parsed(main)) else None
        module = module or only_file(path, lambda one: one.suffix == ".py" and _defines(one, {"load", function}))
        return None if module is None else found_file(path, module, api=api)
    if path.suffix != ".py":
        return None
    if not entries & _names(parsed(path)):
        raise InvalidArgument(f"{path} has no function {function}(batch): see `idunno docs python-models`")
    found = found_file(path, path, api=api)
    files = {file.name: file for file in (*_sibling_files(path), *found.files)}
    return replace(found, files=sorted(files.values(), key=lambda file: file.name != path.name))


def parsed(module: Path) -> ast.Module:
    """Raises InvalidArgument."""
    try:
        return ast.parse(module.read_bytes(), module.name)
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


def _sibling_files(module: Path) -> Iterator[ModelFile]:
    folder = module.parent
    there = {name for name in os.listdir(folder) if not name.startswith(".")} - {model_toml.NAME, REQUIREMENTS}
    there -= {f"{module.stem}.toml", f"{module.stem}.{REQUIREMENTS}"}  # these are uploaded under other names
    wanted = [name for name in sorted(there) if name.startswith(f"{module.stem}.") and (folder / name).is_file()]
    for name in wanted:  # grows during the loop
        path = folder / name
        yield from files_in(path, f"{name}/") if path.is_dir() else [model_file(path, name)]
        if path.suffix == ".py":
            wanted += sorted(set(path_candidates(parsed(path))) & there - set(wanted))


def path_candidates(tree: ast.Module) -> Iterator[str]:
    """Names in a module that could be files or folders beside it."""
    for node in ast.walk(tree):
        if isinstance(node, ast.Constant) and isinstance(node.value, str):
            yield node.value.removeprefix("./").lstrip("/").partition("/")[0]
        elif isinstance(node, ast.Import | ast.ImportFrom):
            for name in [node.module or ""] if isinstance(node, ast.ImportFrom) else [one.name for one in node.names]:
                yield from (name.partition(".")[0], f"{name.partition('.')[0]}.py")


KIND: Final = Kind("python", find, "idunno.runtimes.python.load:load")
