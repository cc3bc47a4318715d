"""Loads web apps in this process."""

import os
import signal
import sys
import textwrap

import msgspec
import pytest

from idunno.models.kinds.files import ENTRY
from idunno.models.kinds.launch import Launch, Start
from idunno.runner.load import load_model

FASTAPI = "import fastapi, pydantic\napp = fastapi.FastAPI()\n"
FLASK = "import flask\napp = flask.Flask(__name__)\n"


@pytest.fixture
def load(tmp_path, monkeypatch):
    """Loads source as the module `served`, and undoes what that does to this process."""
    monkeypatch.chdir(tmp_path)
    for owner, name in ((sys, "path"), (sys, "argv"), (os, "environ")):
        monkeypatch.setattr(owner, name, getattr(owner, name).copy())
    monkeypatch.setattr(signal, "signal", signal.signal)
    monkeypatch.setattr(sys, "dont_write_bytecode", True)
    monkeypatch.setitem(vars(sys.modules["__main__"]), "__getattr__", object().__getattribute__)
    hosts = []

    def load(*sources, app="app", route="", is_stored=False):
        (tmp_path / "served.py").write_text("\n".join(map(textwrap.dedent, sources)))
        launch = Launch(f"served:{app}", route, start=None if is_stored else Start())
        entry = {"entry": "served.py", "api": "", "launch": launch}
        (tmp_path / ENTRY).write_bytes(msgspec.json.encode(entry))
        model = load_model("web", str(tmp_path), 1)
        hosts.append(model.inner.web)
        return model

    yield load
    sys.modules.pop("served", None)
    for host in hosts:
        host.close()
