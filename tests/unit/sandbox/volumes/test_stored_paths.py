"""The absolute paths of a sandboxed app with a volume."""

import asyncio
import os
from pathlib import Path

import pytest

from idunno.features.volumes.api import PathBase
from idunno.features.volumes.core.path_changes import path_warning
from idunno.sandbox.host.process_folders import ProcessFolders
from idunno.sandbox.volumes.links import link_paths
from idunno.sandbox.volumes.real_paths import resolve_to_links

A, B = PathBase("/a"), PathBase("/b")


@pytest.mark.real_time
async def test_each_process_gets_the_same_empty_folder_once_the_previous_one_is_removed(tmp_path):
    killed = await ProcessFolders(str(tmp_path)).fixed("notes")
    killed.make("")
    Path(killed.own, "old.py").touch()
    folders = ProcessFolders(str(tmp_path))
    first = await folders.fixed("notes")
    first.make("")
    waiting = asyncio.create_task(folders.fixed("notes"))
    await folders.remove_leftovers()
    assert not os.listdir(first.own)
    assert not waiting.done()
    await first.remove()
    assert (await waiting).own == killed.own == f"{tmp_path}/sandboxes/volume-notes/own"
    with pytest.raises(OSError, match="has ended"):
        first.use(pytest.fail)


def test_nodes_that_are_forks_of_one_process_never_have_the_same_folder_name(tmp_path):
    """A volume takes its first process's name to the next holder, where that must be free."""
    runs = {Path(ProcessFolders(str(tmp_path / node)).new().path).name.partition("-")[0] for node in ("n1", "n2")}
    assert len(runs) == 2


def test_a_resolved_path_stays_in_the_project_unless_it_leads_out_of_its_folder(tmp_path, monkeypatch):
    top, home = tmp_path / "files", tmp_path / "home"
    monkeypatch.setattr(os.path, "realpath", os.path.realpath)
    resolve_to_links(link_paths(top, ["data", "data.db"], home, home, []))
    (home / "data/out").symlink_to(tmp_path)
    assert (home / "data/a").resolve() == (top / "data/a").resolve() == home / "data/a"
    assert os.path.realpath(bytes(home / "data")) == bytes(home / "data")
    assert (home / "data/out").resolve() == (home / "data/../..").resolve() == tmp_path
    assert (home / "data.db").resolve() == top / "data.db"


@pytest.mark.parametrize(
    ("old", "targets", "words"),
    [
        (A, {"n2": A}, ""),
        (A, {}, ""),
        (A, {"n2": B}, "another directory"),
        (A, {"n2": B, "n3": A}, "such as n3"),
        (None, {"n2": A}, "unless the old and the new"),
        (A, {"n2": None}, "unless the old and the new"),
        (PathBase("/a", has_epoch=True), {"n2": A}, "once"),
    ],
)
def test_a_move_gets_a_warning_unless_the_paths_are_known_to_stay(old, targets, words):
    warning = path_warning("notes", old, targets)
    assert words in warning
    assert ("--container" in warning) == bool(words)
