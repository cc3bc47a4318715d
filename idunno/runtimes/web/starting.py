"""Starts an app as its own command does: by an import, or as a script."""

from __future__ import annotations

import os
import sys
import threading
from functools import partial
from pathlib import Path
from types import ModuleType
from typing import Any, Final

from idunno.base.errors import ModelFailed
from idunno.models.kinds.launch import GUNICORN, RUNSERVER, Launch, Start
from idunno.models.kinds.run_files import RunFiles
from idunno.runner.web import main_thread
from idunno.runtimes.web import importing, prefixes
from idunno.runtimes.web.host import Host, is_asgi
from idunno.runtimes.web.run_calls import RunCalls
from idunno.runtimes.web.serving import Serving, new_loop
from idunno.runtimes.web.stored_apps import start_stored
from idunno.sandbox.child.after_import import Patches, after_import

THREAD_CHECK_S: Final = 0.05
_HOW_TO_START: Final = (
    " before it starts a server: write its command into a Procfile, as in `web: python app.py --serve` or "
    "`web: gunicorn app:app`"
)
_NO_GREEN_THREADS: Final[Patches] = {
    "gevent.monkey": lambda module: setattr(module, "patch_all", lambda *_, **__: None),
    "eventlet.patcher": lambda module: setattr(module, "monkey_patch", lambda **_: None),
}
"""They would replace the runner's threads and sockets too. `deploy` names that as a difference."""


def start_app(folder: Path, launch: Launch) -> Host:
    """Raises ModelFailed, and whatever the app's code raises."""
    if launch.start is None:
        return start_stored(folder, launch)
    serving = Serving(folder, RunFiles.in_folder(folder).toml.threads)
    prefixes.install()
    after_import(_NO_GREEN_THREADS)
    work = _run_script if launch.start.script else _import
    main_thread.start(partial(serving.run, partial(work, folder, launch, launch.start, serving)))
    return serving.started.result()


def _import(folder: Path, launch: Launch, start: Start, serving: Serving) -> None:
    loop = new_loop()
    importing.prepare(folder, launch)
    if start.server == GUNICORN:
        os.environ.setdefault("SERVER_SOFTWARE", GUNICORN)  # by this, apps tell it from `python app.py`
    app = importing.app_in(importing.import_module(folder, launch), launch)
    serving.here(_with_static_files(app) if start.server == RUNSERVER else app, start.threads, loop)


def _with_static_files(app: Any) -> Any:
    """A Django app as `manage.py runserver` serves it."""
    if "django.conf" not in sys.modules:  # Flask-Script has that command too
        return app
    from django.apps import apps
    from django.conf import settings
    from django.contrib.staticfiles import handlers

    if not (apps.is_installed("django.contrib.staticfiles") and settings.DEBUG and settings.STATIC_URL):
        return app
    return handlers.ASGIStaticFilesHandler(app) if is_asgi(app) else handlers.StaticFilesHandler(app)


def _run_script(folder: Path, launch: Launch, start: Start, serving: Serving) -> None:
    script = ModuleType("__main__")

    def choose(app: Any) -> Any:
        return importing.app_in(script, launch) if start.serves_named else app

    importing.prepare(folder, launch)
    run_calls = RunCalls(serving, choose)
    after_import(run_calls.patches())
    if start.has_other_server:
        run_calls.take_at_socket()
    try:
        importing.run_as_main(script, folder, start)
    except PermissionError as error:
        error.add_note("if only its `__main__` block needs that, have the app imported: see `idunno docs web-apps`")
        raise
    except SystemExit as error:
        if error.code and not serving.has_app.is_set():
            raise ModelFailed(f"{start.script} exits with {error.code!r}{_HOW_TO_START}") from None
    if start.serves_named and not serving.has_app.is_set():
        serving.here(choose(None), start.threads)
    # As under Python, it goes on while it has threads. The load's timeout ends this wait.
    while not serving.has_app.is_set():
        if not any(not one.daemon and one is not threading.main_thread() for one in threading.enumerate()):
            raise ModelFailed(f"{start.script} ends{_HOW_TO_START}")
        serving.has_app.wait(THREAD_CHECK_S)
