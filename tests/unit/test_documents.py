# Every kind of document that users write gives the same result, however it was saved.
from __future__ import annotations

from pathlib import Path

import pytest

from idunno.client.declarations import cluster_file
from idunno.models import model_toml
from idunno.models.requirements import pip_settings, read_requirements
from idunno.models.requirements.lines import lines_of
from idunno.node.directory.config import load_config
from idunno.planner.needs import config_files
from idunno.planner.runs.env_files import read_env_file
from idunno.planner.runs.supplied import names_in
from idunno.runner.interface import signature


def of_bytes(read):
    return lambda path: read(path.read_bytes())


DOCUMENTS = [
    ("model.toml", 'labels = ["één", "猫"]\ntop_k = 1\n', of_bytes(model_toml.read)),
    ("cluster.toml", '# één\n[models.a]\npath = "猫.onnx"\n', of_bytes(cluster_file.read)),
    ("node.toml", '# één\nname = "a"\nlisten = "127.0.0.1:1"\n', lambda path: load_config(path.parent)),
    ("requirements.txt", "flask==3.1  # één\nnumpy\n", of_bytes(read_requirements)),
    ("constraints.txt", "flask==3.1 \\\n  --hash=sha256:0\n", of_bytes(lines_of)),
    ("labels.txt", "één\n猫\n", of_bytes(lambda content: signature._read_labels("a", {"a": content}))),
    (".env", "A=één\nB='猫'\n", lambda path: (read_env_file(path), names_in(path))),
    ("pip.conf", "[global]\ncert = /één\n", lambda path: pip_settings._configured([str(path)], "your")),
    ("config.yaml", "model: één\n", config_files._content),
]
SAVED = [
    *(("", encoding) for encoding in ("utf-8", "utf-16-le", "utf-16-be")),
    *(("\ufeff", encoding) for encoding in ("utf-8", "utf-16-le", "utf-16-be", "utf-32-le", "utf-32-be")),
]


@pytest.mark.parametrize(("name", "text", "read"), DOCUMENTS, ids=[name for name, *_ in DOCUMENTS])
def test_a_document_reads_the_same_however_it_is_saved(tmp_path: Path, name, text, read) -> None:
    (path := tmp_path / name).write_bytes(text.encode())
    assert (clean := read(path))
    for mark, encoding in SAVED:
        path.write_bytes((mark + text.replace("\n", "\r\n")).encode(encoding))
        assert read(path) == clean, (mark, encoding)


@pytest.mark.parametrize(("first", "second"), [("utf-8", "utf-16-le"), ("utf-16", "utf-8")])
def test_secrets_are_noticed_in_an_env_file_to_which_another_shell_has_appended(tmp_path: Path, first, second) -> None:
    (path := tmp_path / ".env").write_bytes("A=1\r\n".encode(first) + "API_KEY=2\r\n".encode(second))
    assert names_in(path) == {"A", "API_KEY"}
