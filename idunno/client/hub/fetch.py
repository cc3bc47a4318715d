# Pins a repository to its commit, lets a kind select files, and downloads these into the cache.
#
# Rule 1: a commit never changes, so the hub is asked only for what the cache lacks of it.
# Rule 2: the hub's names are not trusted as paths. Code, and files that idunno would read as the
#         user's settings, are not even listed.
from __future__ import annotations

import threading
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path
from typing import Any, Final

import huggingface_hub as hub
from huggingface_hub.utils.tqdm import tqdm

from idunno.base.errors import Exhausted, InvalidArgument, Unavailable
from idunno.base.ids import check_file_name
from idunno.client.hub.cache import Cache, Listing
from idunno.client.hub.failures import explained
from idunno.client.hub.messages import Fetched, Note, Progress, Report, Request
from idunno.client.hub.sources import COMMIT, Source
from idunno.models.kinds import select, size_text
from idunno.models.kinds.files import FILES_MAX
from idunno.models.kinds.folders import LISTED_MAX, is_listed
from idunno.models.kinds.repositories import SMALL_BYTES_MAX, Repository
from idunno.models.kinds.unknown import unsupported

ASK_S: Final = 10.0
"""For the commit of a branch. After it, the cache stands in."""
PROGRESS_S: Final = 0.2


def fetch(request: Request, report: Callable[[Report], None]) -> Fetched:
    """Raises InvalidArgument, NotFound, PermissionDenied, Unavailable, Exhausted."""
    source, cache = request.source, Cache(request.source.repository)
    revision, unreachable = source.revision or "main", None
    try:
        listing = _listing(source, revision, cache)
    except (Unavailable, Exhausted) as error:
        listing, unreachable = _cached_listing(source, revision, cache, error), error
        report(Note(f"{source} is taken from the cache, at commit {listing.commit[:12]}, because {error}"))
    sizes = {name: size for name, size in listing.sizes.items() if _is_plain(name) and is_listed(name)}
    snapshot = cache.snapshot(listing.commit)

    def get(name: str, bar: type[tqdm] | None = None) -> Path:
        if not (snapshot / name).is_file():
            try:
                if unreachable is not None:
                    raise unreachable
                with explained(source):
                    hub.hf_hub_download(source.repository, name, revision=listing.commit, tqdm_class=bar)
            except (Unavailable, Exhausted) as error:
                raise type(error)(f"{name} of {source} is not in the cache, and {error}") from None
        if (size := (snapshot / name).stat().st_size) != sizes[name]:
            raise InvalidArgument(
                f"{(snapshot / name).resolve()} has {size:,} bytes, but {name} of {source} has {sizes[name]:,}: "
                "delete it, and deploy again"
            )
        return snapshot / name

    def read(name: str) -> bytes:
        if sizes[name] > SMALL_BYTES_MAX:
            raise InvalidArgument(f"{name} of {source} has more than {SMALL_BYTES_MAX >> 20} MiB")
        return get(name).read_bytes()

    repository = Repository(str(source), sizes, read, listing.task)
    if (selected := select(repository, request.choices)) is None:
        why = unsupported(repository, request.choices) or (
            f"it has no GGUF file and no config.json of transformers: fetch it with `hf download {source.repository} "
            "--local-dir FOLDER`, and deploy that folder or the model's file"
        )
        raise InvalidArgument(f"{source} cannot be served as it is: {why}")
    of, selection = selected
    if len(selection.files) > FILES_MAX:
        raise InvalidArgument(f"{source} needs more than {FILES_MAX} files: that is the limit for a model")
    if not request.download:
        return Fetched(listing.commit, of.name, selection, {})
    missing = {name: sizes[name] for name in selection.files if not (snapshot / name).is_file()}
    if missing and unreachable is None:
        _download(source, missing, cache, get, report)
    paths = {name: str(get(name)) for name in selection.files}
    try:
        cache.remember(revision, listing)  # only now, so that an unfinished commit never replaces a whole one
    except OSError as error:
        report(Note(f"{source} will need the hub next time, too: {cache.folder} cannot be written ({error.strerror})"))
    return Fetched(listing.commit, of.name, selection, paths)


def _listing(source: Source, revision: str, cache: Cache) -> Listing:
    if COMMIT.fullmatch(revision) and (known := cache.listing(revision)) is not None:
        return known
    if hub.is_offline_mode():
        raise Unavailable("HF_HUB_OFFLINE is set")
    with explained(source):
        info = hub.HfApi().model_info(source.repository, revision=source.revision or None, timeout=ASK_S)
    if not COMMIT.fullmatch(commit := str(info.sha)):
        raise Unavailable(f"{hub.constants.ENDPOINT} names no commit for it: check HF_ENDPOINT")
    if (known := cache.listing(commit)) is not None:
        return known
    with explained(source):
        tree = hub.HfApi().list_repo_tree(source.repository, recursive=True, revision=commit)
        entries = [entry for entry, _ in zip(tree, range(LISTED_MAX + 1), strict=False)]
    if len(entries) > LISTED_MAX:
        raise InvalidArgument(
            f"{source} has more than {LISTED_MAX:,} files: download the model's, and deploy the folder"
        )
    sizes = {entry.path: int(entry.size) for entry in entries if isinstance(entry, hub.RepoFile)}
    return Listing(commit, sizes, info.pipeline_tag or "")


def _cached_listing(source: Source, revision: str, cache: Cache, why: Unavailable | Exhausted) -> Listing:
    commit = cache.commit_of(revision)
    if listing := cache.listing(revision) or (commit and (cache.listing(commit) or cache.tree(commit))):
        return listing
    if commit:
        raise type(why)(
            f"the cache has files of {source}, but only the hub knows if they are all, and {why}; to use them as they "
            f"are, deploy {cache.snapshot(commit)}"
        )
    raise type(why)(f"{source} is not in the cache, and {why}")


def _is_plain(name: str) -> bool:
    try:
        return "\\" not in check_file_name(name) and not any(part.startswith(".") for part in name.split("/"))
    except InvalidArgument:
        return False


def _download(
    source: Source,
    sizes: Mapping[str, int],
    cache: Cache,
    get: Callable[[str, type[tqdm]], Path],
    report: Callable[[Report], None],
) -> None:
    total, arrived = sum(sizes.values()), dict.fromkeys(sizes, 0)
    if total > (free := cache.free_bytes()):
        raise Exhausted(
            f"{source} needs {size_text(total)} in {cache.folder.parent}, which has {size_text(free)} free: make room, or "
            "set HF_HOME to another folder"
        )
    report(Note(f"downloading {size_text(total)} of {source}"))
    with _reporting(lambda: Progress(min(total, sum(arrived.values())), total), report):
        for name, size in sizes.items():
            get(name, _counting(arrived, name))
            arrived[name] = size
    report(Progress(total, total))


def _counting(arrived: dict[str, int], name: str) -> type[tqdm]:
    """A class of progress bars that count the bytes of one file in `arrived`.

    Xet has one bar for the bytes that it has received and one for those that it has written. The
    one that is ahead counts.
    """

    class Bar(tqdm):
        counted = 0

        def update(self, n: Any = 1) -> None:
            self.counted += int(n)
            arrived[name] = max(arrived[name], self.counted)

    return Bar


@contextmanager
def _reporting(measure: Callable[[], Progress], report: Callable[[Report], None]) -> Iterator[None]:
    """Report only changes, so that the client notices a download that stands still."""
    ended = threading.Event()

    def follow() -> None:
        last = None
        while not ended.wait(PROGRESS_S):
            if (now := measure()) != last:
                report(last := now)

    thread = threading.Thread(target=follow, daemon=True)
    thread.start()
    try:
        yield
    finally:
        ended.set()
        thread.join()
