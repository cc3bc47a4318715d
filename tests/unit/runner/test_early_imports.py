"""A standby that has imported libraries ahead of a model's code."""

import sys
from contextlib import nullcontext

import pytest

from idunno.base.errors import ModelFailed
from idunno.runner import early_imports


@pytest.mark.parametrize(
    ("file", "variable", "matters"),
    [("model.py", "", False), ("model.py", "A_SETTING", True), ("early.py", "", True), ("early/__init__.py", "", True)],
)
def test_it_is_refused_if_the_order_may_matter(tmp_path, monkeypatch, file, variable, matters):
    monkeypatch.setattr(early_imports, "import_libraries", lambda kind: monkeypatch.setitem(sys.modules, "early", sys))
    imports = early_imports.EarlyImports()
    (tmp_path / file).parent.mkdir(exist_ok=True)
    (tmp_path / file).touch()
    if variable:
        monkeypatch.setenv(variable, "1")
    with pytest.raises(ModelFailed) if matters else nullcontext():
        imports.check(tmp_path)
