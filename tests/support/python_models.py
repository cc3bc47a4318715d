# Models of Python, loaded in the test's own process and asked as a job or the gateway asks them.
from __future__ import annotations

import json
import os
import shutil
import sys
import textwrap
import time
from pathlib import Path
from types import SimpleNamespace

import pytest

from idunno.gateway.channels.channel import _split_response
from idunno.ipc.control import Count, Load, Refused, Run
from idunno.ipc.inference import BodyRequest
from idunno.models.kinds import find_model, import_object, settings_of
from idunno.models.kinds.repositories import Choices, Conversion
from idunno.models.openai import ApiError
from idunno.models.options import Options, encode
from idunno.plugins.runtimes.registry import locate_conversion
from idunno.runner.interface.calls import Calls
from idunno.runner.interface.model import handler_of
from idunno.runner.main import ModelRunner
from idunno.runner.requests import RequestHandler

HEAD = "from __future__ import annotations\nimport numpy as np\n"


def convert(conversion: Conversion, folder: Path) -> None:
    """What a deploy has a worker do to the files of a model, but in this process."""
    made = folder.with_name(f"{folder.name}-made")
    made.mkdir()
    import_object(locate_conversion(conversion.function))(folder, made, settings_of(folder)[0])
    for name in conversion.replaces:
        (folder / name).unlink(missing_ok=True)
    shutil.copytree(made, folder, dirs_exist_ok=True, copy_function=os.replace)


class Served:
    """A model whose files were copied as a deploy does it."""

    def __init__(
        self, path: Path, work: Path, api: str = "", choices: Choices | None = None, *, is_checked: bool = False
    ) -> None:
        found, self.work, self.child = find_model(path, api, choices), work, ModelRunner()
        for file in found.files:
            copy = work / "model" / file.name
            copy.parent.mkdir(parents=True, exist_ok=True)
            copy.write_bytes(file.content if file.path is None else file.path.read_bytes())
        if found.conversion is not None:
            convert(found.conversion, work / "model")
        self._handle(Load(str(work / "model"), found.runtime, 1, is_checked=is_checked))

    @property
    def signature(self):
        return self.child.model().signature

    def _handle(self, request):
        answer = self.child.handle(request)
        if isinstance(answer, Refused):
            raise ValueError(answer.text)
        return answer

    def handler(self, endpoint):
        return handler_of(self.child.model(), endpoint, self.child.model().context())

    def call(self, endpoint, file=b"", **body):
        """The response to a request of the OpenAI API: its body, or the list of its events."""
        calls = Calls()
        call = calls.open(1, self.handler(endpoint), {"model": "m", **body}, file)
        events = []
        while call.ending is None:
            calls.advance([call])
            events += call.events
            call.events.clear()  # or `advance` would not wait, and this loop would starve the model's thread
        ending, self.note = call.ending, call.ending.note
        if (failure := ending.failure) is not None:
            raise ApiError(failure.message, failure.status, code=failure.code, param=failure.param)
        if events:
            return [json.loads(bytes(event)) for event in events]
        return json.loads(bytes(ending.json)) if ending.text is None else ending.text

    def __call__(self, content, kind="json", task_rows=0, **chosen):
        """For each query its output, or "error: ..."."""
        path = self.work / f"input-{len(os.listdir(self.work))}"
        text = json.dumps(content) if kind == "json" and not isinstance(content, bytes) else content
        path.write_bytes(text if isinstance(text, bytes) else text.encode())
        options = encode(Options(**chosen))
        counted = self._handle(Count(str(path), kind, "2", options))
        self.note = counted.note
        step = counted.queries if counted.whole_rows else task_rows or counted.queries
        lines = []
        for first in range(0, counted.queries, step):
            rows = first, min(first + step, counted.queries)
            self._handle(Run(str(path), kind, *rows, f"{path}.out", counted.rules, options=options, plan=counted.plan))
            lines += map(json.loads, Path(f"{path}.out").read_bytes().splitlines())
        return [line["output"] if "output" in line else f"error: {line['error']}" for line in lines]


class Process:
    """Asks a model as the gateway does, with several requests in one question."""

    def __init__(self, model, observer=None):
        self.model = model
        self.handler = RequestHandler(None, lambda: model, SimpleNamespace(begin=lambda now_s: None), observer)

    def ask(self, question, data):
        answered, parts = self.handler._run_batch(question, memoryview(data), time.monotonic())
        return _split_response(answered, b"".join(parts), len(answered.rows), 1)

    def outputs(self, *requests, tensors=False):
        bodies = [json.dumps(request).encode() for request in requests]
        return self.ask(BodyRequest(1, "json", list(map(len, bodies)), tensors, 1e12), b"".join(bodies))

    def __call__(self, *requests):
        """For each request its outputs, or the code of its error."""
        found = self.outputs(*requests)
        return [list(map(json.loads, one.values)) if hasattr(one, "values") else one.code for one in found]


def write(folder: Path, files: dict) -> Path:
    for name, content in files.items():
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        (folder / name).write_bytes(content if isinstance(content, bytes) else textwrap.dedent(content).encode())
    return folder


@pytest.fixture
def serve(tmp_path, monkeypatch):
    """Loads a path, or the code of a model.py. What a model changes in this process is undone."""
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(sys, "path", list(sys.path))
    monkeypatch.setattr(sys, "dont_write_bytecode", sys.dont_write_bytecode)
    monkeypatch.setattr(os, "environ", dict(os.environ))

    def load(model, toml="", api="", *, is_checked=False, **choices):
        work = tmp_path / f"served-{len(os.listdir(tmp_path))}"
        if isinstance(model, str):
            files = {"model.py": HEAD + textwrap.dedent(model)} | ({"model.toml": toml} if toml else {})
            model = write(work / "given", files)
        return Served(model, work, api, Choices(**choices), is_checked=is_checked)

    before = sys.modules.copy()
    yield load
    for name, module in sys.modules.copy().items():
        if module is before.get(name):
            continue
        if str(vars(module).get("__file__") if hasattr(module, "__dict__") else "").startswith(str(tmp_path)):
            del sys.modules[name]
