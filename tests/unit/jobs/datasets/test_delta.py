"""The rules for Delta Lake tables that need no cluster."""

from __future__ import annotations

import sys

import pytest

from idunno.base.errors import InvalidArgument, Unavailable
from idunno.ipc.control import OpenLog
from idunno.jobs.datasets import delta
from idunno.runner.datasets.delta.log import open_log


def test_missing_extra_is_named(monkeypatch):
    monkeypatch.setitem(sys.modules, "deltalake", None)
    with pytest.raises(Unavailable, match=r"idunno\[delta\]"):
        open_log(OpenLog())


@pytest.mark.parametrize("path", ["../a", "k=1/../../a", "s3://lake/t/../a", "abfss://lake/a", "dbfs:/a", "a\n"])
def test_paths_that_no_location_could_cover_are_refused(path):
    with pytest.raises(InvalidArgument):
        delta.resolve("s3://lake/t/", path)


def test_files_of_one_name_stay_apart():
    files = [delta.LiveFile(f"{folder}/0.parquet", 1, [], None) for folder in "ab"]
    assert len(set(delta.input_names(delta.Snapshot(files, {}, b"", {})))) == 2


def test_only_a_lost_or_restored_column_that_is_read_outdates_results():
    history, epochs = delta.ColumnHistory(), []
    for columns in ("Ab", "A", "AC", "A", "A", "AC", "AC"):  # capitals are read
        history = history.after({name: name.isupper() for name in columns})
        epochs.append(history.epoch)
    assert epochs == [0, 0, 0, 1, 1, 2, 2]
