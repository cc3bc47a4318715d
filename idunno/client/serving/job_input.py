# Turns what a user gives as a job's input into one file of a kind that
# workers can read.
#
# Rule 1: the suffix decides the kind. If there is no known suffix, the first bytes decide.
# Rule 2: archiving is streamed through a temporary file, so that memory does not grow with the
#         input.
# Rule 3: the same folder always gives the same bytes (sorted, not compressed, no times), so that
#         its blocks are stored once.
from __future__ import annotations

import os
from collections.abc import Callable, Iterator, Mapping, Sequence
from pathlib import Path
from types import MappingProxyType
from typing import IO, Any, Final

from idunno.base.errors import InvalidArgument
from idunno.client.files.local_files import unchanged_check
from idunno.formats.archive_names import PATHS_IN_COMMENTS, wanted
from idunno.formats.detection import HEAD_BYTES, KNOWN_SUFFIXES, check_not_orc, kind_of_bytes, kind_of_name
from idunno.formats.members import is_hidden_folder

STORED: Final = ("sdfs:", "idunno://")

EPOCH: Final = (1980, 1, 1, 0, 0, 0)  # the first date that a zip can hold, so that equal content gives equal archives
_COPY_BYTES: Final = 256 * 1024


def kind_of_file(path: Path) -> str:
    """The kind of a local file. Raises InvalidArgument, OSError."""
    kind = kind_of_name(path.name) or _kind_inside(path)
    if kind is None:
        check_not_orc(str(path))
        raise InvalidArgument(
            f"{path} is not an input that this version reads: use {KNOWN_SUFFIXES}, or a folder of such images; if it is a table "
            "in a text file, rename it to .csv"
        )
    return kind


def stored_name(data: Any) -> str | None:
    """The NAME in `sdfs:NAME` or `idunno://NAME`, a file that the cluster has already; None for
    other inputs."""
    if not isinstance(data, str):
        return None
    for prefix in STORED:
        if data.startswith(prefix):
            return data[len(prefix) :].lstrip("/")
    return None


def kind_of_stored(name: str) -> str:
    """The kind of a file in SDFS, by its name alone. Raises InvalidArgument."""
    kind = kind_of_name(name)
    if kind is None:
        check_not_orc(f"sdfs:{name}")
        raise InvalidArgument(f"sdfs:{name} has an unknown input format: its name must end in one of {KNOWN_SUFFIXES}")
    return kind


def pack_folder(folder: Path, *, any_files: bool = False) -> IO[bytes]:
    """A zip of all files below `folder` except hidden ones, as an open temporary file at its
    beginning.

    The names are the paths relative to `folder`. They are sorted, and that is the order of the
    rows. Raises InvalidArgument if there is no image (unless `any_files`), OSError.
    """
    members = [(path.relative_to(folder).as_posix(), path) for path in files_below(folder)]
    if not members:
        raise InvalidArgument(f"{folder} contains no files: give a folder of images")
    members.sort()
    if not any_files:
        _check_images(folder, [path for _, path in members])
    return _zip(members)


def files_below(folder: Path) -> Iterator[Path]:
    for root, directories, names in os.walk(folder, onerror=_raise):
        directories[:] = [name for name in directories if not is_hidden_folder(name)]
        yield from filter(Path.is_file, (Path(root, name) for name in names if not name.startswith(".")))


def files_read(inputs: Sequence[str]) -> Iterator[Path]:
    """The local files that a job with these inputs reads. Raises OSError."""
    for path in (Path(one) for one in inputs if stored_name(one) is None):
        yield from files_below(path) if path.is_dir() else [path]


def _check_images(folder: Path, paths: Sequence[Path]) -> None:
    """Raises InvalidArgument if none of the files in `folder` is an image."""
    kinds = [(path, kind_of_name(path.name)) for path in paths]
    if any(kind == "image" for _, kind in kinds):
        return
    if any(kind is None and _kind_inside(path) == "image" for path, kind in kinds):
        return
    if (folder / "_delta_log").is_dir():
        raise InvalidArgument(f"{folder} is a Delta table, which needs a dataset job: see `idunno docs delta-lake`")
    inputs = [path for path, kind in kinds if kind is not None]
    if not inputs:
        raise InvalidArgument(
            f"{folder} contains no images, only {paths[0].name}: give a folder of images, or use {KNOWN_SUFFIXES}"
        )
    if len(inputs) > 1 and all(path.name.lower().endswith(".txt") for path in inputs):
        raise InvalidArgument(
            f"{folder} contains {len(inputs)} text files, and no images: a text model takes a folder with only .txt files, "
            "and any other model one .txt table"
        )
    names = ", ".join(str(path.relative_to(folder)) for path in inputs[:5])
    more = f" and {len(inputs) - 5} more" if len(inputs) > 5 else ""
    parts = "; a table in parts needs a dataset job (`idunno docs datasets`)" if len(inputs) > 1 else ""
    raise InvalidArgument(
        f"{folder} contains no images, only {names}{more}: give one of these files, e.g. {inputs[0]}{parts}"
    )


def _kind_inside(path: Path) -> str | None:
    with open(path, "rb") as file:
        return kind_of_bytes(file.read(HEAD_BYTES))


def pack_paths(paths: Sequence[str | os.PathLike[str]], *, any_files: bool = False) -> IO[bytes]:
    """A zip of these files in the given order. The name of each row is its path as it was
    given."""
    if not paths:
        raise InvalidArgument("the list of paths is empty: give at least one image")
    members: list[tuple[str, Path]] = []
    seen: set[str] = set()
    comments: dict[str, str] = {}
    for place, given in enumerate(paths):
        name = os.fspath(given)
        if not any_files and kind_of_name(name) not in (None, "image"):
            raise InvalidArgument(f"{name} is not an image: a list of paths names images; give other files one by one")
        if name in seen or not wanted(name):
            name = f"{place}-{Path(given).name}"
            while name in seen:
                name = f"{place}-{name}"
            comments[name] = os.fspath(given)
        seen.add(name)
        members.append((name, Path(given)))
    return _zip(members, comments)


def pack_array(array: Any) -> IO[bytes]:
    """A numpy array (or nested lists of numbers) as .npy; its first axis counts the rows. Raises
    InvalidArgument."""
    import numpy  # imported here, because a program that has arrays has loaded it already

    try:
        rows = numpy.asarray(array)
        if rows.dtype.hasobject or rows.ndim == 0:
            raise ValueError(f"dtype {rows.dtype} with {rows.ndim} axes")
    except ValueError as error:
        raise InvalidArgument(f"this is not an array of numbers with at least one axis: {error}") from None
    return packed(lambda file: numpy.save(file, rows, allow_pickle=False))


def is_array(value: Any) -> bool:
    return hasattr(value, "__array_interface__") or hasattr(value, "__array__")


def _zip(members: Sequence[tuple[str, Path]], comments: Mapping[str, str] = MappingProxyType({})) -> IO[bytes]:
    import shutil
    import zipfile

    def write(file: IO[bytes]) -> None:
        with zipfile.ZipFile(file, "w", zipfile.ZIP_STORED) as archive:
            if comments:
                archive.comment = PATHS_IN_COMMENTS
            for name, path in members:
                try:
                    comment = comments.get(name, "").encode()
                    name.encode()
                except UnicodeEncodeError:
                    raise InvalidArgument(f"{name!r} is not valid Unicode: rename the file") from None
                entry = zipfile.ZipInfo(name, EPOCH)
                entry.external_attr = 0o644 << 16
                entry.comment = comment
                with open(path, "rb") as source, archive.open(entry, "w", force_zip64=True) as target:
                    check = unchanged_check(source)
                    shutil.copyfileobj(source, target, _COPY_BYTES)
                    check()

    return packed(write)


def _raise(error: OSError) -> None:
    raise error


def packed(write: Callable[[IO[bytes]], None]) -> IO[bytes]:
    """A new temporary file with what `write` writes, at its beginning."""
    import tempfile

    file = tempfile.TemporaryFile()  # noqa: SIM115 - handed to the caller
    try:
        write(file)
        file.seek(0)
    except BaseException:
        file.close()
        raise
    return file
