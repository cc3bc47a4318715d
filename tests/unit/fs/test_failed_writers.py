# However a file is opened, and whichever library writes it, a failure half-way stores no version.
from __future__ import annotations

import contextlib
import gc
import gzip
import io
from collections.abc import Callable, Iterator
from typing import Any

import fsspec
import numpy as np
import pandas as pd
import pyarrow as pa
import pytest
from fsspec.compression import compr
from pyarrow.fs import FSSpecHandler, PyFileSystem

from idunno.fs import IdunnoFileSystem
from tests.support.fake_cluster import FakeCluster

pytestmark = [
    pytest.mark.filterwarnings("ignore:.*not stored:RuntimeWarning"),
    pytest.mark.filterwarnings("error::pytest.PytestUnraisableExceptionWarning"),
]

type Opening = Callable[..., Any]

WHERE = {"where": "/fake"}


@contextlib.contextmanager
def first_of_files(fs: IdunnoFileSystem, mode: str, **options: Any) -> Iterator[Any]:
    with fsspec.open_files(["idunno://a"], mode, **WHERE, **options) as files:
        yield files[0]


@contextlib.contextmanager
def in_transaction(fs: IdunnoFileSystem, mode: str, **options: Any) -> Iterator[Any]:
    with fs.transaction, fsspec.core.OpenFile(fs, "a", mode, **options) as file:
        yield file


OPENINGS: dict[str, Opening] = {
    "fs.open": lambda fs, mode, **options: fs.open("a", mode, **options),
    "fsspec.open": lambda fs, mode, **options: fsspec.open("idunno://a", mode, **WHERE, **options),
    "open_files": first_of_files,
    "transaction": in_transaction,
}
EACH_OPENING = pytest.mark.parametrize("opening", OPENINGS.values(), ids=OPENINGS)


def write(opened: Any, content: bytes | str, error: type[BaseException] | None = None) -> None:
    with opened as file:
        file.write(content)
        if error is not None:
            raise error


@EACH_OPENING
@pytest.mark.parametrize("mode", ["w", "wb", "a", "ab", "x", "xb"])
@pytest.mark.parametrize("compression", [None, "gzip"])
def test_only_a_with_that_ends_well_stores_its_file(
    fake: FakeCluster, fs: IdunnoFileSystem, opening: Opening, mode: str, compression: str | None
) -> None:
    content = b"text" if "b" in mode else "text"
    for error in (KeyError, KeyboardInterrupt):
        with pytest.raises(error), pytest.warns(RuntimeWarning, match=f"^a: not stored, because {error.__name__}"):
            write(opening(fs, mode, compression=compression), content, error)
        assert fake.world.files == {}
    write(opening(fs, mode, compression=compression), content)
    [stored] = fake.world.files["a"]
    assert (gzip.decompress(stored.content) if compression else stored.content) == b"text"


@EACH_OPENING
@pytest.mark.parametrize("compression", ["bz2", "xz", "zip", "zstd"])
def test_every_compression_is_stored_only_whole(
    fake: FakeCluster, fs: IdunnoFileSystem, opening: Opening, compression: str
) -> None:
    with pytest.raises(KeyError):
        write(opening(fs, "w", compression=compression), "half", KeyError)
    assert fake.world.files == {}
    write(opening(fs, "w", compression=compression), "whole")
    with fs.open("a", "r", compression=compression) as file:
        assert file.read() == "whole"


C_WRAPPERS: dict[str, tuple[Opening, bytes | str]] = {
    "fsspec's text": (lambda fs: fsspec.open("idunno://a", "w", **WHERE).open(), "text"),
    "text": (lambda fs: io.TextIOWrapper(fs.open("a", "wb")), "text"),
    "buffered": (lambda fs: io.BufferedWriter(fs.open("a", "wb")), b"text"),
    "pyarrow": (lambda fs: PyFileSystem(FSSpecHandler(fs)).open_output_stream("a"), b"text"),
}
EACH_C_WRAPPER = pytest.mark.parametrize(("opening", "content"), C_WRAPPERS.values(), ids=C_WRAPPERS)


@EACH_C_WRAPPER
def test_a_with_over_a_class_in_c_stores_only_a_whole_file(
    fake: FakeCluster, fs: IdunnoFileSystem, opening: Opening, content: bytes | str
) -> None:
    with pytest.raises(KeyError), pytest.warns(RuntimeWarning, match="^a: not stored, because KeyError") as said:
        write(opening(fs), content, KeyError)
    assert [warning.filename for warning in said] == [__file__]
    assert fake.world.files == {}
    try:
        raise ValueError
    except ValueError:
        write(opening(fs), content)
    assert fs.cat_file("a") == b"text"


@EACH_C_WRAPPER
def test_a_dropped_wrapper_stores_nothing(
    fake: FakeCluster, fs: IdunnoFileSystem, opening: Opening, content: bytes | str
) -> None:
    with pytest.warns(RuntimeWarning, match="^a: never closed"):
        opening(fs).write(content)
    assert fake.world.files == {}


@EACH_OPENING
def test_a_with_stores_what_a_dropped_wrapper_has_written(
    fake: FakeCluster, fs: IdunnoFileSystem, opening: Opening
) -> None:
    with opening(fs, "wb") as file:
        io.TextIOWrapper(file).write("text")
        file.write(b", and more")
    assert fs.cat_file("a") == b"text, and more"


@EACH_OPENING
def test_an_unknown_encoding_stores_no_empty_file(fake: FakeCluster, fs: IdunnoFileSystem, opening: Opening) -> None:
    with pytest.raises(LookupError):
        write(opening(fs, "w", encoding="unknown"), "text")
    assert fake.world.files == {}


@EACH_OPENING
def test_an_interrupt_while_the_end_is_compressed_stores_nothing(
    fake: FakeCluster, fs: IdunnoFileSystem, opening: Opening, monkeypatch: pytest.MonkeyPatch
) -> None:
    class Interrupted(gzip.GzipFile):
        def write(self, data: Any) -> int:
            raise KeyboardInterrupt

    monkeypatch.setitem(compr, "gzip", lambda file, mode: Interrupted(fileobj=file, mode=mode))
    with pytest.raises((KeyboardInterrupt, OSError)):
        write(opening(fs, "w", compression="gzip"), "text that waits in a buffer until the end")
    assert fake.world.files == {}


@EACH_OPENING
def test_a_generator_that_handles_the_exception_stores_its_file(fs: IdunnoFileSystem, opening: Opening) -> None:
    @contextlib.contextmanager
    def logged() -> Iterator[None]:
        with contextlib.ExitStack() as stack:
            log = stack.enter_context(opening(fs, "w"))
            try:
                yield
            except KeyError as error:
                log.write(repr(error))

    with logged():
        raise KeyError(7)
    assert fs.cat_file("a") == b"KeyError(7)"


class Unwritable:
    def __str__(self) -> str:
        raise ValueError("unwritable")

    def __reduce__(self) -> str:
        raise ValueError("unwritable")


def table() -> pd.DataFrame:
    return pd.DataFrame({"value": ["x"] * 100 + [Unwritable()]})


def with_numpy(fs: IdunnoFileSystem) -> None:
    with fsspec.open("idunno://a", "wb", **WHERE) as file:
        np.savez(file, first=np.arange(3), second=np.array([Unwritable()]))


def with_pyarrow(fs: IdunnoFileSystem) -> None:
    rows = pa.table({"number": [1]})
    with PyFileSystem(FSSpecHandler(fs)).open_output_stream("a") as sink, pa.ipc.new_file(sink, rows.schema) as writer:
        writer.write_table(rows)
        writer.write_table(pa.table({"other": ["x"]}))


def with_polars(fs: IdunnoFileSystem) -> None:
    import polars

    with fsspec.open("idunno://a", "wb", **WHERE) as file:
        polars.DataFrame({"number": [1]}).write_csv(file)
        polars.DataFrame({"number": [int("unwritable")]}).write_csv(file, include_header=False)


def with_dask(fs: IdunnoFileSystem) -> None:
    import dask.bag

    lines = dask.bag.from_sequence(table()["value"], npartitions=1).map(str)
    lines.to_textfiles("idunno://*.txt", storage_options=WHERE, scheduler="threads")


LIBRARIES: dict[str, Callable[[IdunnoFileSystem], object]] = {
    "csv": lambda fs: table().to_csv("idunno://a", chunksize=10, storage_options=WHERE),
    "csv.gz": lambda fs: table().to_csv("idunno://a.gz", chunksize=10, storage_options=WHERE),
    "csv.zip": lambda fs: table().to_csv("idunno://a.zip", chunksize=10, storage_options=WHERE),
    "pickle": lambda fs: table().to_pickle("idunno://a", storage_options=WHERE),
    "parquet": lambda fs: table().to_parquet("idunno://a", storage_options=WHERE),
    "feather": lambda fs: table().to_feather("idunno://a", storage_options=WHERE),
    "excel": lambda fs: table().to_excel("idunno://a.xlsx", engine="xlsxwriter", storage_options=WHERE),
    "numpy": with_numpy,
    "pyarrow": with_pyarrow,
    "polars": with_polars,
    "dask": with_dask,
}


@pytest.mark.slow
@pytest.mark.parametrize("library", LIBRARIES.values(), ids=LIBRARIES)
def test_a_library_that_fails_half_way_stores_nothing(
    fake: FakeCluster, fs: IdunnoFileSystem, library: Callable[[IdunnoFileSystem], object]
) -> None:
    with pytest.raises((ValueError, pa.ArrowException)):
        library(fs)
    gc.collect()
    assert fake.world.files == {}
