"""Runs an app's code: as a module, or as a script."""

from __future__ import annotations

import ast
import importlib
import inspect
import os
import signal
import sys
import threading
from importlib.machinery import SourceFileLoader
from operator import attrgetter
from pathlib import Path
from types import ModuleType
from typing import Any, Final

from idunno.base.errors import ModelFailed
from idunno.models.hosted.variables import expanded
from idunno.models.kinds.launch import Launch, Start
from idunno.runner.interface.model_code import enter

_STOP_SIGNALS: Final = (signal.SIGTERM, signal.SIGINT, signal.SIGHUP, signal.SIGQUIT)
_set_handler: Final = signal.signal
PORT: Final = 8000
"""Platforms set this variable, and scripts pass it to their run call."""


def prepare(folder: Path, launch: Launch) -> None:
    """Set the working directory and `sys.path`, in the thread that will import the app."""
    sys.path[:0] = [str(folder / one) for one in launch.path]
    enter(folder / launch.directory)
    if launch.directory in launch.path:  # it has its place there
        del sys.path[0]
    if threading.current_thread() is not threading.main_thread():
        # Only the main thread may set a handler, and this process gets none of these signals.
        signal.signal = lambda signalnum, handler: (
            None if signalnum in _STOP_SIGNALS else _set_handler(signalnum, handler)
        )


def import_module(folder: Path, launch: Launch) -> ModuleType:
    """As uvicorn or gunicorn would import the app's module. Raises whatever its code raises."""
    name = launch.app.partition(":")[0]
    script = folder / name if name.endswith(".py") else folder / launch.directory / f"{name.replace('.', '/')}.py"
    sys.argv[:] = [str(script)]
    os.environ["FLASK_RUN_FROM_CLI"] = "true"  # an unguarded `app.run()` then does nothing
    # If the model was pickled by a script, the pickle looks for its classes in __main__.
    vars(sys.modules["__main__"])["__getattr__"] = lambda attribute: getattr(sys.modules.get(name), attribute)
    if not name.endswith(".py"):
        return importlib.import_module(name)
    _run_file(module := ModuleType(name := "__app__"), script)
    return module


def app_in(module: ModuleType, launch: Launch) -> Any:
    """The app that a name, a factory's name or its call with literals stands for. Raises
    ModelFailed."""
    expression = ast.parse(launch.app.partition(":")[2], mode="eval").body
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


def run_as_main(module: ModuleType, folder: Path, start: Start) -> None:
    """As `python` would run the script. Raises whatever its code raises."""
    path = folder / start.script
    os.environ.setdefault("PORT", str(PORT))
    sys.argv[:] = [str(path), *(expanded(one, os.environ) for one in start.arguments)]
    if start.module:
        sys.path.append(str(path.parent))  # its run call may name it without its package
        is_package = path.stem == "__main__" and not start.module.endswith("__main__")
        module.__package__ = start.module if is_package else start.module.rpartition(".")[0]
        if module.__package__:
            importlib.import_module(module.__package__)
    else:
        sys.path.insert(0, str(path.parent))
    _run_file(module, path)


def _run_file(module: ModuleType, path: Path) -> None:
    sys.modules[module.__name__], module.__file__ = module, str(path)
    SourceFileLoader(module.__name__, str(path)).exec_module(module)
