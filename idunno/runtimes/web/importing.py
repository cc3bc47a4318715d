"""Imports an app as uvicorn or gunicorn would."""

from __future__ import annotations

import ast
import importlib
import inspect
import os
import signal
import sys
from collections.abc import Iterator
from importlib.machinery import SourceFileLoader
from operator import attrgetter
from pathlib import Path
from types import CodeType, ModuleType
from typing import Any, Final

from idunno.base.errors import ModelFailed
from idunno.models.kinds.launch import Launch
from idunno.runtimes.python.load import enter

_STOP_SIGNALS: Final = (signal.SIGTERM, signal.SIGINT, signal.SIGHUP, signal.SIGQUIT)
_MAIN_TESTS: Final = ("__name__ == '__main__'", "'__main__' == __name__")
_set_handler: Final = signal.signal


def import_app(folder: Path, launch: Launch) -> Any:
    """Raises ModelFailed, and whatever the app's code raises."""
    name, _, expression = launch.app.partition(":")
    sys.path[:0] = [str(folder / one) for one in launch.path]
    enter(folder / launch.directory)
    if launch.directory in launch.path:  # it has its place there
        del sys.path[0]
    script = folder / name if name.endswith(".py") else folder / launch.directory / f"{name.replace('.', '/')}.py"
    sys.argv[:] = [str(script)]
    os.environ["FLASK_RUN_FROM_CLI"] = "true"  # an unguarded `app.run()` then does nothing
    # Only the main thread may set a handler, and this process gets none of these signals.
    signal.signal = lambda signalnum, handler: None if signalnum in _STOP_SIGNALS else _set_handler(signalnum, handler)
    # If the model was pickled by a script, the pickle looks for its classes in __main__.
    vars(sys.modules["__main__"])["__getattr__"] = lambda attribute: getattr(sys.modules.get(name), attribute)
    if name.endswith(".py"):
        loader = SourceFileLoader(name := "__app__", sys.argv[0])
        module = sys.modules[name] = ModuleType(name)
        module.__file__ = loader.path
        loader.exec_module(module)
    else:
        module = importlib.import_module(name)
    _finish_script(module)
    return _evaluated(module, ast.parse(expression, mode="eval").body)


def _evaluated(module: ModuleType, expression: ast.expr) -> Any:
    """The app that a name, a factory's name or its call with literals stands for."""
    call = expression if isinstance(expression, ast.Call) else None
    name = ast.unparse(expression if call is None else call.func)
    try:
        found = attrgetter(name)(module)
    except AttributeError:
        raise ModelFailed(f"the module {module.__name__} has no {name}: name the app with `--web`") from None
    if call is not None:
        keywords = {str(one.arg): ast.literal_eval(one.value) for one in call.keywords}
        found = found(*map(ast.literal_eval, call.args), **keywords)
    elif inspect.isfunction(found) and found.__code__.co_argcount == len(found.__defaults__ or ()):
        found = found if inspect.iscoroutinefunction(found) else found()
    if not callable(found):
        raise ModelFailed(f"{module.__name__}:{name} is a {type(found).__name__}, not an ASGI or WSGI app")
    return found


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
        sys.stderr.write(f"idunno runs the __main__ block of {path.name} up to line {block[-1].end_lineno}\n")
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
