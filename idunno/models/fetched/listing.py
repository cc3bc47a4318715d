"""Describes fetched files to their owner."""

from __future__ import annotations

import posixpath
import re
from collections import defaultdict
from collections.abc import Collection, Iterator, Mapping
from typing import Final

from idunno.base.text import one_line, some_of
from idunno.models.fetched import selection
from idunno.models.fetched.record import PROJECT, Index
from idunno.models.fetched.staleness import app_files
from idunno.models.hosted.downloads import IN_IMAGE, RECEIPTS, is_download
from idunno.models.kinds import size_text

LINES_MAX: Final = 20
_ONE_DOWNLOAD: Final = re.compile(
    r"(.*?/)?((models|datasets|spaces)--[^/]+|nltk_data/\w+/[^/]+|site-packages/[^/]+|torch/hub/(?!checkpoints)[^/]+)/"
)
_MODEL_PART: Final = re.compile(r"(config|token|vocab|merges|labels|model|weights)[^/]*$|\.(bin|zip|t?gz|tar)$")


def listed(index: Index) -> dict[str, int]:
    """Its files without those that idunno has added."""
    return {path: size for path, size in index.files.items() if not path.startswith(RECEIPTS) and IN_IMAGE not in path}


def amount(index: Index) -> str:
    files = listed(index)
    count, size = len(files), sum(files.values())
    return f"{count:,} {'file' if count == 1 else 'files'} ({size_text(size)})" if count else "no files"


def shown(path: str, index: Index) -> str:
    """The path as the project knows it."""
    if index.is_container:
        return one_line(f"/{path}")
    return one_line(path.removeprefix(f"{PROJECT}/") if path.startswith(f"{PROJECT}/") else f"~/{path}")


def kept_lines(index: Index) -> list[str]:
    """One indented line for each download, from the largest."""
    sizes = defaultdict[str, int](int)
    for path, size in listed(index).items():
        sizes[_download_of(path)] += size
    largest = sorted(sizes, key=lambda path: (-sizes[path], path))
    lines = [f"  {shown(path, index)} ({size_text(sizes[path])})" for path in largest[:LINES_MAX]]
    if rest := largest[LINES_MAX:]:
        lines.append(f"  and {len(rest):,} more ({size_text(sum(sizes[path] for path in rest))})")
    return lines


def left_out_lines(left_out: Mapping[str, str], index: Index) -> Iterator[str]:
    for why in sorted(set(left_out.values()) - {selection.BYTECODE, selection.TEMPORARY}):
        paths = [path for path in left_out if left_out[path] == why]
        advice = "; if that is a download, keep it outside the volume" if why == selection.VOLUME else ""
        yield f"not stored ({why}): {_some(paths, index)}{advice}"


def left_out_warnings(left_out: Mapping[str, str], index: Index) -> Iterator[str]:
    if unfinished := [path for path in left_out if left_out[path] == selection.UNFINISHED]:
        yield f"a download of {_some(unfinished, index)} has not finished: fetch again, with a `--warm` request that needs it"
    downloads = [path for path in left_out if is_download(path)]
    with_weights = {posixpath.dirname(path) for path in index.files if is_download(path)}
    beside_weights = [path for path in left_out if posixpath.dirname(path) in with_weights]
    if with_secret := [path for path in (*downloads, *beside_weights) if left_out[path] == selection.SECRET]:
        yield (
            f"workers will lack {_some(with_secret, index)}, because of a secret's value in it: "
            "if they need it, fetch without that secret"
        )


def state_warnings(
    left_out: Mapping[str, str], index: Index, named: Collection[str], *, after_requests: bool
) -> Iterator[str]:
    """About files that may be the app's state. `named`: the files that its code downloads."""
    unknown = [path for path in app_files(index.files) if posixpath.basename(path) not in named]
    state = [path for path in unknown if not is_download(path) and not _MODEL_PART.search(path)]
    databases = [path for path in left_out if left_out[path] == selection.DATABASE]
    if state and databases:
        yield (
            f"workers get {_some(state, index)} without {_some(databases, index)}: "
            "if they belong together, put both into a volume"
        )
    elif state and after_requests:
        yield (
            f"every process will start with {_some(state, index)}: "
            "if that is data from these requests and no download, put it into a volume"
        )


def _some(paths: list[str], index: Index) -> str:
    return some_of(sorted({shown(_download_of(path), index) for path in paths}), 4)


def _download_of(path: str) -> str:
    found = _ONE_DOWNLOAD.match(path)
    return found[0] if found else path
