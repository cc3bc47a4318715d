"""Which index a written Dockerfile asks for PyTorch's CPU build."""

import pytest

from idunno.base.errors import InvalidArgument
from tests.unit.planner.projects.writing import APP, _without_settings, write  # noqa: F401

USUAL = "download.pytorch.org"
PRIVATE = "https://pypi.corp.test/simple"
PROJECT = APP | {"requirements.txt": "flask\ntorch\n"}


@pytest.fixture(autouse=True)
def _in_a_folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.delenv("IDUNNO_TORCH_INDEX", raising=False)


@pytest.mark.parametrize(
    ("variable", "value", "is_asked"),
    [
        ("IDUNNO_TORCH_INDEX", "", True),
        ("IDUNNO_TORCH_INDEX", "off", False),
        ("PIP_INDEX_URL", PRIVATE, False),
        ("PIP_NO_INDEX", "1", False),
        ("PIP_INDEX_URL", "https://pypi.tuna.tsinghua.edu.cn/simple", True),
        ("PIP_EXTRA_INDEX_URL", PRIVATE, True),
    ],
)
def test_the_usual_index_is_not_asked_against_the_users_wish(variable, value, is_asked, monkeypatch):
    usual = write(PROJECT)
    monkeypatch.setenv(variable, value)
    written = write(PROJECT)
    assert (USUAL in written.text) == is_asked
    assert (written.portable_text, written.parts.instructions) == (usual.portable_text, usual.parts.instructions)


def test_a_private_index_in_the_list_counts_too():
    assert USUAL not in write(APP | {"requirements.txt": f"--index-url {PRIVATE}\nflask\ntorch\n"}).text


def test_a_named_index_is_asked_and_its_password_stays_secret(monkeypatch):
    usual = write(PROJECT)
    monkeypatch.setenv("PIP_INDEX_URL", PRIVATE)
    monkeypatch.setenv("IDUNNO_TORCH_INDEX", "https://me:hunter2@torch.corp.test/cpu")
    written = write(PROJECT)
    assert b"hunter2@torch.corp.test/cpu" in written.secrets["index"]
    assert "hunter2" in written.hidden
    assert "hunter2" not in written.text + "".join(written.notes)
    assert USUAL not in written.text
    monkeypatch.setenv("IDUNNO_TORCH_INDEX", "https://other.corp.test/cpu")
    assert len({one.portable_text for one in (usual, written, write(PROJECT))}) == 3


def test_another_value_is_refused(monkeypatch):
    monkeypatch.setenv("IDUNNO_TORCH_INDEX", "no")
    with pytest.raises(InvalidArgument, match="IDUNNO_TORCH_INDEX"):
        write(PROJECT)
