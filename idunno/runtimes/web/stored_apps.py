"""Starts a version that release 0.5.0 has stored, as that release did.

It runs outside the main thread, with a guessed part of its `__main__` block, and its middleware
sees the prefix of its paths.
"""

from __future__ import annotations

import ast
import sys
import threading
from collections.abc import Iterator
from contextvars import Context
from functools import cached_property
from importlib.machinery import SourceFileLoader
from pathlib import Path
from types import CodeType, ModuleType
from typing import Any, Final
from urllib.parse import unquote

from idunno.models.hosted.web import WebRequest
from idunno.models.kinds.launch import Launch
from idunno.runtimes.web import importing
from idunno.runtimes.web.host import Host, is_asgi
from idunno.runtimes.web.prefixes import PREFIX
from idunno.runtimes.web.serving import Serving, new_loop

_MAIN_TESTS: Final = ("__name__ == '__main__'", "'__main__' == __name__")


class _Host(Host):
    def _scope(self, request: WebRequest) -> dict[str, Any]:
        scope = super()._scope(request)
        if self._path_has_root:
            path = request.root_path.encode() + request.path
            scope |= {"path": unquote(path), "raw_path": path}
        return scope | {"root_path": request.root_path, PREFIX: ""}

    @cached_property
    def _path_has_root(self) -> bool:
        return not is_asgi(self.app) or _strips_root_path(self.app)


def start_stored(folder: Path, launch: Launch) -> Host:
    """Raises ModelFailed, and whatever the app's code raises."""
    serving = Serving(folder, host_class=_Host)

    def import_and_serve() -> None:
        loop = new_loop()
        importing.prepare(folder, launch)
        _finish_script(module := importing.import_module(folder, launch))
        Context().run(loop.run_until_complete, serving.in_loop(importing.app_in(module, launch)))

    threading.Thread(target=serving.run, args=(import_and_serve,), name="web app", daemon=True).start()
    return serving.started.result()


def _strips_root_path(app: Any) -> bool:
    """Whether the app expects `path` to begin with `root_path`, as ASGI says. Starlette does so
    since 0.35, but FastAPI replaces `root_path` if it has one of its own."""
    if (starlette := sys.modules.get("starlette")) is None or not hasattr(app, "__dict__"):
        return True
    has_own = "router" in vars(app) and vars(app).get("root_path")
    return not has_own and tuple(map(int, starlette.__version__.split(".")[:2])) >= (0, 35)


def _finish_script(module: ModuleType) -> None:
    """An app that is started with `python app.py` may load its model in the `__main__` block. Run
    that block up to the last statement that sets a global which a function reads, and lacks."""
    path = Path(module.__file__ or "")
    tree = ast.parse(path.read_bytes() if path.suffix == ".py" else "")
    blocks = (one.body for one in tree.body if isinstance(one, ast.If) and ast.unparse(one.test) in _MAIN_TESTS)
    block = [statement for body in blocks for statement in body]
    functions = [one for one in ast.walk(tree) if isinstance(one, ast.FunctionDef | ast.AsyncFunctionDef)]
    lacking = {name for one in functions for name in _globals_read(one) if getattr(module, name, None) is None}
    setters = {one.name for one in functions if lacking & set(_declared_global(one))}
    while block and not (lacking & _names(block[-1], ast.Store) or setters & _names(block[-1], ast.Load)):
        block.pop()
    if block:
        sys.stderr.write(f"info: idunno runs the __main__ block of {path.name} up to line {block[-1].end_lineno}\n")
        _BlockLoader(module, block).exec_module(module)


def _names(node: ast.AST, use: type[ast.expr_context]) -> set[str]:
    return {one.id for one in ast.walk(node) if isinstance(one, ast.Name) and isinstance(one.ctx, use)}


def _declared_global(function: ast.AST) -> Iterator[str]:
    return (name for one in ast.walk(function) if isinstance(one, ast.Global) for name in one.names)


def _globals_read(function: ast.AST) -> set[str]:
    local = _names(function, ast.Store) | {one.arg for one in ast.walk(function) if isinstance(one, ast.arg)}
    return _names(function, ast.Load) - local


class _BlockLoader(SourceFileLoader):
    """A loader of some statements of a module."""

    def __init__(self, module: ModuleType, statements: list[ast.stmt]) -> None:
        super().__init__(module.__name__, str(module.__file__))
        self._statements = statements

    def get_code(self, fullname: str) -> CodeType:
        return self.source_to_code(ast.Module(self._statements, []), self.path)
