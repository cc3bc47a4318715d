"""The process in which `--fetch` starts a project in the sandbox, with all the network or none."""

from __future__ import annotations

import gc
import os
import runpy
import socket
import sys
import tempfile
import threading
import time
import traceback
from itertools import chain
from pathlib import Path
from types import FrameType
from typing import Any, Final

import msgspec

from idunno.base import text
from idunno.base.errors import IdunnoError
from idunno.base.garbage import thread_frames
from idunno.features.refusals.runner.hooks import watch_refusals
from idunno.formats.detection import kind_of_name
from idunno.ipc.control import WORKING_FOLDER, Answer
from idunno.ipc.masking import Mask
from idunno.models.fetched.start_messages import Command, IsDownloading, LoadProject, Reply, RunPython, Send, line_of
from idunno.models.findings import Gain
from idunno.models.hosted.downloads import ONLINE_VARIABLES
from idunno.models.hosted.link_advice import Advice
from idunno.models.hosted.web import WEB, WebRequest, path_and_query
from idunno.models.kinds import import_object
from idunno.models.timeouts import TIMEOUT_MAX_S
from idunno.runner.adapters.code_errors import reason
from idunno.runner.downloads.caches import keep_caches_in
from idunno.runner.downloads.offline import use_fetched_files
from idunno.runner.downloads.repeats import Receipts
from idunno.runner.interface.causes import report_cause
from idunno.runner.interface.download_calls import is_download
from idunno.runner.interface.network_errors import chain_of
from idunno.runner.interface.web import WebApp
from idunno.runner.load import load_model
from idunno.runner.requests import answer_example
from idunno.runner.web import main_thread
from idunno.sandbox.child.launcher import PACKAGES
from idunno.sandbox.child.packages import keep_own_defaults

COLLECT: Final = "idunno.runtimes.web.common.responses:collect"
SHOWN_MAX: Final = 2_000
"""Of an error or a response."""
ANY_PATH: Final = "only a container may write to a fixed path: use a relative one, or `--container`"


class Project:
    """The project in this process."""

    def __init__(self) -> None:
        self._home = Path.home()
        self._folder = self._home / WORKING_FOLDER

    def handle(self, command: Command) -> Reply:
        try:
            match command:
                case LoadProject():
                    self._load(command)
                case Send():
                    return self._send(command)
                case RunPython():
                    _run(command.code)
                case IsDownloading():
                    return Reply(is_downloading=_is_downloading())
        except (Exception, SystemExit) as error:  # noqa: BLE001 - the client reports it
            why = str(error) if isinstance(error, IdunnoError) else reason(error, self._folder)
            hint = f"; {ANY_PATH}" if any(map(_is_of_fixed_path, chain_of(error))) else ""
            if hint:
                report_cause(Advice(gain=Gain.FILE_SYSTEM))
            return Reply(text.one_line(why, characters_max=SHOWN_MAX) + hint)
        return Reply()

    def _load(self, command: LoadProject) -> None:
        secrets = [command.variables[name] for name in command.secrets]
        text.MASKS[:] = [Mask(secrets).text]
        os.environ.update(command.variables)
        time.tzset()
        if command.is_offline:
            use_fetched_files(self._home, self._folder)
            watch_refusals(str(self._folder), secrets)
        else:
            keep_caches_in(self._home, self._folder, ONLINE_VARIABLES)
            Receipts(self._home, self._folder).record_downloads()
        if PACKAGES in os.environ:
            keep_own_defaults(os.environ[PACKAGES])
        self._model = load_model(
            command.runtime, str(self._folder), 1, hosts=command.hosts, has_effects=command.has_effects
        )

    def _send(self, command: Send) -> Reply:
        if (app := self._model.inner.web) is not None:
            return _request(app, command)
        try:
            answer_example(self._model, Answer(command.body, kind_of_name(command.file) or "json", TIMEOUT_MAX_S))
        except IdunnoError as error:
            return Reply(status=500, start=text.one_line(str(error)).encode())
        return Reply()


def _is_of_fixed_path(error: BaseException) -> bool:
    return isinstance(error, PermissionError) and os.path.isabs(str(error.filename))


def _request(app: WebApp, command: Send) -> Reply:
    given = {"host": "localhost", **command.headers, "content-length": str(len(command.body))}
    headers = [(name.encode(), value.encode()) for name, value in given.items()]
    path, query = path_and_query(command.target)
    request = WebRequest(command.method, path, query, headers, client=("127.0.0.1", 0), server=("localhost", 80))
    response: Any = app.begin(import_object(COLLECT)(app, request, command.body)).result()
    location = response.headers.get(b"location", b"")[:SHOWN_MAX].decode(errors="replace")
    return Reply(status=response.status, start=bytes(response.body[:SHOWN_MAX]), location=location)


def _run(code: str) -> None:
    """In this process, it has the variables and the working directory that the project has set."""
    with tempfile.NamedTemporaryFile("w", encoding="utf-8", suffix=".py") as file:
        file.write(code)
        file.flush()
        runpy.run_path(file.name)
    gc.collect()  # it may have loaded gigabytes


def _is_downloading() -> bool:
    """A thread may wait for a slow server, or still import the library that will download."""
    stacks = thread_frames()
    del stacks[threading.get_ident()]
    for innermost in stacks.values():
        frames = [frame for frame, _ in traceback.walk_stack(innermost)]
        if is_download(frames) or any(map(_imports_library, frames)):
            return True
    return False


def _imports_library(frame: FrameType) -> bool:
    is_module = frame.f_code.co_name == "<module>" and frame.f_globals.get("__name__") != "__main__"
    return is_module and WORKING_FOLDER not in frame.f_code.co_filename


def main() -> None:
    os.dup2(2, 1)
    os.dup2(os.open(os.devnull, os.O_RDONLY), 0)
    connection, project = socket.socket(fileno=int(sys.argv.pop(1))), Project()
    connection.setblocking(True)
    commands = map(msgspec.json.Decoder(Command).decode, connection.makefile("rb"))
    load = next(commands)

    def serve() -> None:
        for command in chain([load], commands):
            connection.sendall(line_of(project.handle(command)))

    if isinstance(load, LoadProject) and load.runtime == WEB:
        main_thread.lend_during(serve)
    else:
        serve()
