# A `with` that is left by an exception stores nothing, whoever closes the file then; a report of
# the exception is stored.
from __future__ import annotations

import contextlib
import sys
from collections.abc import Callable, Generator, Iterator
from contextlib import AbstractContextManager, ExitStack
from typing import Any

import pandas as pd
import pyarrow as pa
import pyarrow.parquet as pq
import pytest

from idunno.fs import IdunnoFileSystem
from tests.support.fake_cluster import FakeCluster

pytestmark = pytest.mark.filterwarnings(
    "ignore:.*not stored, because:RuntimeWarning"
)  # said of what is left on purpose

GOOD = b"the good one"


@contextlib.contextmanager
def callback(fs: IdunnoFileSystem) -> Iterator[Any]:
    with ExitStack() as stack:
        file = fs.open("a", "wb")
        stack.callback(file.close)
        yield file


@contextlib.contextmanager
def finally_closed(fs: IdunnoFileSystem) -> Iterator[Any]:
    file = fs.open("a", "wb")
    try:
        yield file
    finally:
        file.close()


HOLDERS: list[Callable[[IdunnoFileSystem], AbstractContextManager[Any]]] = [
    lambda fs: contextlib.closing(fs.open("a", "wb")),
    callback,
    finally_closed,
]


@pytest.mark.parametrize("holder", HOLDERS, ids=["closing", "callback", "finally"])
def test_whoever_closes_a_file_because_of_an_exception_stores_nothing(
    fake: FakeCluster, fs: IdunnoFileSystem, holder: Callable[[IdunnoFileSystem], AbstractContextManager[Any]]
) -> None:
    def write(*, fail: bool) -> None:
        with holder(fs) as file:
            file.write(b"new")
            if fail:
                raise KeyError

    fake.world.put("a", GOOD)
    with pytest.raises(KeyError), pytest.warns(RuntimeWarning, match=r"^a: not stored, because KeyError\(\)"):
        write(fail=True)
    assert fs.cat_file("a") == GOOD
    try:
        raise ValueError
    except ValueError:
        write(fail=False)  # that another exception is handled meanwhile has nothing to do with it
    assert fs.cat_file("a") == b"new"


@pytest.mark.parametrize(("code", "stored"), [(None, [b"all"]), (0, [b"all"]), (1, []), ("no data", [])])
def test_a_program_that_ends_well_inside_a_with_has_written_its_file(
    fake: FakeCluster, fs: IdunnoFileSystem, code: int | str | None, stored: list[bytes]
) -> None:
    def main() -> None:
        with fs.open("a", "wb") as file:
            file.write(b"all")
            sys.exit(code)

    with pytest.raises(SystemExit):
        main()
    assert [version.content for version in fake.world.files.get("a", [])] == stored


def test_a_generator_that_is_closed_has_written_its_file(fake: FakeCluster, fs: IdunnoFileSystem) -> None:
    def lines() -> Generator[None, str]:
        with fs.open("a", "w") as file:
            while True:
                file.write((yield))

    log = lines()
    next(log)
    log.send("the only line")
    log.close()
    assert fs.cat_file("a") == b"the only line"


def test_a_table_that_pandas_cannot_write_to_its_end_replaces_nothing(fake: FakeCluster, fs: IdunnoFileSystem) -> None:
    fake.world.put("a.csv", GOOD)
    table = pd.DataFrame({"text": ["x"] * 10_000 + ["€"]})
    with pytest.raises(UnicodeEncodeError):
        table.to_csv("idunno://a.csv", encoding="latin-1", storage_options={"where": "/fake"})
    assert fs.cat_file("a.csv") == GOOD


def test_a_parquet_file_whose_source_fails_replaces_nothing(fake: FakeCluster, fs: IdunnoFileSystem) -> None:
    fake.world.put("a.parquet", GOOD)
    table = pa.table({"number": [1, 2, 3]})

    def write_half() -> None:
        with pq.ParquetWriter("a.parquet", table.schema, filesystem=fs) as writer:
            writer.write_table(table)
            raise KeyError

    with pytest.raises(KeyError):
        write_half()
    assert fs.cat_file("a.parquet") == GOOD


class Reporting:
    """Stores what went wrong while the exception is on its way."""

    def __init__(self, fs: IdunnoFileSystem) -> None:
        self.fs = fs

    def __enter__(self) -> None: ...

    def __exit__(self, kind: type[BaseException] | None, error: BaseException | None, trace: object) -> None:
        file = self.fs.open("report", "w")
        file.write(repr(error))
        file.close()


@contextlib.contextmanager
def reporting(fs: IdunnoFileSystem) -> Iterator[None]:
    try:
        yield
    except KeyError as error:
        file = fs.open("report", "w")
        file.write(repr(error))
        file.close()
        with fs.open("half a report", "w") as file:
            file.write(repr(error))
            raise


@pytest.mark.parametrize("reporter", [Reporting, reporting])
def test_the_report_of_an_exception_is_stored(
    fake: FakeCluster, fs: IdunnoFileSystem, reporter: Callable[[IdunnoFileSystem], AbstractContextManager[None]]
) -> None:
    with pytest.raises(KeyError), reporter(fs):
        raise KeyError(7)
    assert list(fake.world.files) == ["report"]
    assert fs.cat_file("report") == b"KeyError(7)"
