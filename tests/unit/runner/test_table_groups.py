"""A model's process scores several small tables as one split."""

import io

import pyarrow.parquet as pq
import pytest
from msgspec.structs import replace

from idunno.ipc.control import Count, Refused, Run, Sample
from idunno.jobs.datasets.pieces import Piece, Scoring, options_of
from idunno.jobs.datasets.spec import DatasetSpec
from idunno.models import options
from tests.support.python_models import serve  # noqa: F401

HALVES = "def predict(batch):\n    assert batch.min() >= 0\n    return batch[:, 0] / 2\n"
GOOD = b"id,x\na,2\nb,4\n"
FILES = {
    "good.csv": GOOD,
    "other-dialect.csv": b"x;id\n1,5;c\nno;d\n6,5;e\n",
    "empty.csv": b"id,x\n",
    "no-table.csv": b"\0\1\2",
    "lacks.csv": b"id,y\na,2\nb,3\n",
    "no-row-fits.csv": b"id,x\na,no\nb,no\n",
    "rejected.csv": b"id,x\n" + b"a,-1\n" * 20,
    "some-rejected.csv": b"id,x\nf,-1\ng,-1\n",
    "unseen.csv": b"id,x,new\na,2,z\nb,4,z\n",
    "no-id.csv": b"x\n8\n10\n",
}


class Splits:
    def __init__(self, runner, folder, **chosen):
        self.runner, self.folder = runner, folder
        self.spec = DatasetSpec(model="m", input="file:///in/", output="file:///out/", **chosen)
        self.types = runner.handle(Sample([self._copy({"good.csv": GOOD})], self.spec)).types

    def _copy(self, files):
        path = self.folder / f"copy-{len(list(self.folder.glob('copy-*')))}"
        path.write_bytes(b"".join(files.values()))
        return str(path), Piece("csv", [(name, len(content)) for name, content in files.items()])

    def score(self, files, left_out=None, **changes):
        """The response, and the part's bytes."""
        (path, piece), out = self._copy(files), self.folder / "part"
        split = Scoring(replace(piece, left_out=left_out or {}), self.spec, self.types, 1)
        chosen = options.encode(options_of(self.spec))
        count = self.runner.handle(Count(path, "csv", split=split))
        if isinstance(count, Refused):
            return count, b""
        run = Run(path, "csv", 0, count.queries, str(out), count.rules, options=chosen, plan=count.plan, split=split)
        return self.runner.handle(replace(run, **changes)), out.read_bytes()


@pytest.fixture
def runner(serve):  # noqa: F811
    return serve(HALVES, 'batch = true\ncolumns = ["x"]').child


def rows_of(part):
    return pq.read_table(io.BytesIO(part)).to_pylist()


@pytest.mark.parametrize("chosen", [{}, {"keep": ("id",)}, {"keep_all": True}])
@pytest.mark.sampled
def test_group_has_what_its_files_would_have_alone(runner, tmp_path, chosen):
    splits = Splits(runner, tmp_path, **chosen)
    alone = [splits.score({name: content}) for name, content in FILES.items()]
    good = [(ran, part) for ran, part in alone if not isinstance(ran, Refused)]
    ran, part = splits.score(FILES)
    assert ran.file_rows == [one.text if isinstance(one, Refused) else one.done + one.errors for one, _ in alone]
    assert len(FILES) - len(good) == 4 + ("keep_all" in chosen)
    assert rows_of(part) == [row for _, own in good for row in rows_of(own)]
    assert (ran.done + ran.errors, ran.errors) == (len(rows_of(part)), 3)
    assert {note for note, _ in ran.notes} == {note for one, _ in good for note, _ in one.notes}
    assert splits.score(FILES)[1] == part


def test_file_that_was_not_fetched_keeps_its_error(runner, tmp_path):
    ran, part = Splits(runner, tmp_path).score({"a": GOOD, "b": b"\0" * 9, "c": GOOD}, {1: "it is gone"})
    assert ran.file_rows == [2, "it is gone", 2]
    assert [(row["file"], row["row"]) for row in rows_of(part)] == [("a", 0), ("a", 1), ("c", 0), ("c", 1)]


def test_rows_are_numbered_across_files_in_the_search_for_poison(runner, tmp_path):
    splits, files = Splits(runner, tmp_path), dict.fromkeys("abc", GOOD)
    _, part = splits.score(files, first=1, last=4, bad={2: "it kills"})
    found = [(row["file"], row["row"], row["error"]) for row in rows_of(part)]
    assert found == [("a", 1, None), ("b", 0, "it kills"), ("b", 1, None)]
    refused, _ = splits.score(files | {"d": b"id,x\na,-1\nb,2\n"}, first=6, last=7)
    assert isinstance(refused, Refused)
