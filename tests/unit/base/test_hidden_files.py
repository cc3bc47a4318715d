"""A file that the system cannot show does not count as missing."""

import errno
import os

import pytest

from idunno.base.os_errors import exists, is_dir, is_file, is_symlink
from idunno.node.directory.identity import check_empty
from idunno.node.members.self_fencing import has_left

QUESTIONS = (exists, is_dir, is_file, is_symlink)


@pytest.fixture
def hide(monkeypatch):
    """Makes each look into a folder fail. Root would get past a real permission."""
    stat = os.stat

    def hide(folder, number):
        def failing(path, **options):
            if str(path).startswith(f"{folder}/"):
                raise OSError(number, os.strerror(number), path)
            return stat(path, **options)

        monkeypatch.setattr(os, "stat", failing)

    return hide


def test_the_answers_are_those_of_pathlib(tmp_path):
    (tmp_path / "file").touch()
    for link, target in {"to file": "file", "to folder": ".", "broken": "absent", "loop": "loop"}.items():
        (tmp_path / link).symlink_to(target)
    for path in (tmp_path, *tmp_path.iterdir(), tmp_path / "absent", tmp_path / "file/below", tmp_path / "a\0"):
        assert [ask(path) for ask in QUESTIONS] == [getattr(path, ask.__name__)() for ask in QUESTIONS], path


@pytest.mark.parametrize("number", [errno.EACCES, errno.EIO])
@pytest.mark.parametrize("ask", [*QUESTIONS, check_empty, has_left])
def test_an_error_is_raised(tmp_path, hide, ask, number):
    hide(tmp_path, number)
    with pytest.raises(OSError, match=os.strerror(number)):
        ask(tmp_path / "node")
