"""Root writes nothing into another user's node directory."""

import os
from pathlib import Path

import pytest

from idunno.base.errors import PermissionDenied
from idunno.node.directory.identity import DirectoryLock, check_empty, check_owner


@pytest.mark.parametrize("write", [check_empty, lambda directory: DirectoryLock(directory).take()])
def test_root_is_refused_before_it_writes(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, write) -> None:
    (identity := tmp_path / "identity.json").touch()
    os.chown(identity, os.getuid() or 65534, -1)
    monkeypatch.setattr(os, "geteuid", lambda: 0)
    with pytest.raises(PermissionDenied, match="sudo -u"):
        write(tmp_path)
    assert list(tmp_path.iterdir()) == [identity]


def test_ones_own_node_runs_in_a_folder_of_any_user(tmp_path: Path) -> None:
    os.chown(tmp_path, os.getuid() or 65534, -1)
    check_empty(tmp_path)
    (tmp_path / "identity.json").touch()
    check_owner(tmp_path)
