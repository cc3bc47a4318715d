"""A patched module fails and warns as it does without the patch."""

import json
import sys
from types import SimpleNamespace

import pytest

from idunno.features.refusals.runner.hooks import _wrap
from idunno.runner.interface.tracebacks import print_traceback
from idunno.sandbox.child import after_import


@pytest.fixture
def source(tmp_path, monkeypatch):
    monkeypatch.syspath_prepend(tmp_path)
    monkeypatch.setattr(sys, "meta_path", list(sys.meta_path))
    monkeypatch.setattr(after_import, "_patches", {})
    after_import.after_import({"patched": lambda module: None})
    yield tmp_path / "patched.py"
    sys.modules.pop("patched", None)


def test_the_traceback_of_a_failed_import_has_the_importer(source, capsys):
    source.write_text("raise ValueError('another numpy')")
    with pytest.raises(ValueError, match="another numpy") as raised:
        __import__("patched")
    print_traceback(raised.value)
    files = [line.split('"')[1] for line in capsys.readouterr().err.splitlines() if line.startswith("  File")]
    assert files == [__file__, str(source)]


def test_the_traceback_of_a_wrapped_function_has_its_caller(capsys):
    library = SimpleNamespace(loads=json.loads)
    _wrap(library, "loads", lambda text: None)
    with pytest.raises(json.JSONDecodeError) as raised:
        library.loads("{")
    print_traceback(raised.value)
    printed = capsys.readouterr().err
    assert __file__ in printed
    assert "hooks.py" not in printed


def test_a_warning_of_an_import_names_the_importer(source):
    source.write_text("import warnings; warnings.warn('outdated', stacklevel=2)")
    with pytest.warns(UserWarning, match="outdated") as warned:
        __import__("patched")
    assert warned[0].filename == __file__
