"""The input of a run: lists it, and copies the bytes that a step needs into a local file."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import asynccontextmanager, suppress
from itertools import accumulate
from typing import Final, NamedTuple

from msgspec.structs import replace

from idunno.base.errors import Conflict, InvalidArgument, NotFound, PermissionDenied
from idunno.base.tasks import for_each
from idunno.formats import commit_markers, table_parts
from idunno.formats.detection import HEAD_BYTES
from idunno.formats.members import media_of
from idunno.formats.table_parts import Value
from idunno.ipc.control import Inspect, Inspected
from idunno.jobs import urls
from idunno.jobs.datasets.delta import DeltaInput, StoredFile
from idunno.jobs.datasets.inputs import Listing, folder_of
from idunno.jobs.datasets.pieces import GROUPED, Kind, Layout, Piece, Referenced, Span, TextRange
from idunno.jobs.store import ABSENT, Copy, Entry, Store
from idunno.models.signature import Signature
from idunno.worker.datasets import references
from idunno.worker.datasets.inspector import Inspector
from idunno.worker.storage.scratch import Scratch

TAIL_BYTES: Final = 64 * 1024
"""Most footers of Parquet fit."""
SMALL_BYTES: Final = 4 * TAIL_BYTES
"""Such a file arrives sooner in one request than its needed columns in three."""
SAMPLE_BYTES: Final = 1024**2
SAMPLE_PATHS: Final = 64
WINDOW_BYTES: Final = 64 * 1024**2
"""So much of a text file is scanned at a time."""
COPY_BYTES_MAX: Final = 4 * 1024**3
VECTOR_BYTES_MAX: Final = 7 * 1024**2
"""The deletion vectors of a sample's files must fit into one request."""


class Inspectors(NamedTuple):
    """Two, so that no split waits for a long scan."""

    footers: Inspector
    texts: Inspector


async def list_input(store: Store, url: str, scratch: Scratch) -> Listing:
    """Raises InvalidArgument for a partition of a table that has a log."""
    parent, name = urls.split(url)
    if name and not url.endswith("/"):
        with suppress(PermissionDenied):  # it is a location's own folder, or the listing says so too
            if (file := await store.stat(parent, name)) is not None:
                return Listing(parent, [file], is_one_file=True)
    folder = urls.as_folder(url)
    while name:
        parent, name = urls.split(parent)
    may_have_log = False
    for log in table_parts.logs_above(folder.removeprefix(parent).removesuffix("/")):
        try:
            table_parts.check_no_log(folder, [f"{log}/{file.name}" for file in await store.list(f"{parent}{log}/")])
        except PermissionDenied:  # a user may have the right to list only the input
            may_have_log = True
    files = await store.list(folder)
    return Listing(folder, files, markers=await _markers(store, folder, files, scratch), may_have_log=may_have_log)


async def _markers(store: Store, folder: str, files: Sequence[Entry], scratch: Scratch) -> dict[str, bytes]:
    """The contents of Databricks' commit markers."""
    by_name = {file.name: file for file in files if "_committed_" in file.name}
    names = commit_markers.markers_to_read(folder, {name: file.size for name, file in by_name.items()})
    if not names:
        return {}
    offsets = accumulate((by_name[name].size for name in names), initial=0)
    copies = [Copy(by_name[name], 0, by_name[name].size, at) for name, at in zip(names, offsets, strict=False)]
    async with scratch.file() as path:
        await store.fetch(folder, copies, path)
        content = await scratch.disk.read_all(path, bytes_max=commit_markers.BYTES_MAX)
    return {copy.file.name: content[copy.offset : copy.offset + copy.end] for copy in copies}


def _union(ranges: list[tuple[int, int]]) -> list[tuple[int, int]]:
    joined: list[tuple[int, int]] = []
    for start, end in sorted(ranges):
        before = joined.pop() if joined and start < joined[-1][1] else (start, end)
        joined.append((before[0], max(before[1], end)))
    return joined


class Source(NamedTuple):
    """Its methods raise what Store does, and InvalidArgument for a bad or changed file."""

    store: Store
    folder: str
    kind: Kind
    signature: Signature | None
    options: bytes
    scratch: Scratch
    inspectors: Inspectors
    others: Sequence[Signature | None] = ()  # of further models that read the same copy
    optional: tuple[str, ...] = ()  # as in Piece
    delta: DeltaInput | None = None
    check_reference: Callable[[str], Awaitable[None]] | None = None  # set for a column of media: see `locate`
    padded: tuple[str, ...] = ()  # as in Piece

    def piece(self, files: Sequence[Entry], partition: dict[str, Value], span: Span | None = None) -> Piece:
        most = media_of(self.signature).bytes_max if self.kind in GROUPED else None
        sizes = [(file.name, -1 if most and file.size > most else file.size) for file in files]
        inner = table_parts.folder_values(files[0].name)
        outer = tuple(key for key in table_parts.folder_values(self.folder) if key in partition and key not in inner)
        return Piece(
            self.kind,
            sizes,
            span,
            partition,
            optional=self.optional,
            outer=outer,
            padded=self.padded,
            delta_schema=self.delta.schema if self.delta else b"",
        )

    async def with_vector(self, piece: Piece) -> Piece:
        """The piece with the deletion vector of its file, which `copy` and all readers need."""
        if self.delta is None or (file := self.delta.files[piece.files[0][0]]).vector is None:
            return piece
        vector = file.vector
        if vector.end - vector.start + len(vector.inline) > VECTOR_BYTES_MAX:
            raise InvalidArgument(f"its deletion vector has more than {VECTOR_BYTES_MAX >> 20} MiB: run OPTIMIZE")
        if file.vector_file is None:
            return replace(piece, deletion_vector=vector.inline)
        async with self.scratch.file() as path:
            await self._fetch_stored(file.vector_file, [(vector.start, vector.end, 0)], path)
            return replace(piece, deletion_vector=await self.scratch.disk.read_all(path, bytes_max=VECTOR_BYTES_MAX))

    @asynccontextmanager
    async def local_copy(
        self, files: Sequence[Entry], piece: Piece, *, is_sample: bool = False
    ) -> AsyncIterator[tuple[str, Piece]]:
        """Hold a copy of the piece and of the files that it names: its path, and what it holds."""
        piece = await self.with_vector(piece)
        async with self.scratch.file() as path:
            if piece.is_table_group:
                piece = replace(piece, left_out=await self._copy_tables(files, path))
            else:
                await self.copy(files, piece, path)
            local = self.scratch.disk.local_path(path)
            if self.check_reference is None:
                yield local, piece
                return
            async with self.scratch.file() as target:
                yield local, await self._with_referenced(piece, local, target, is_sample)

    async def _copy_tables(self, files: Sequence[Entry], path: str) -> dict[int, str]:
        """Copy whole files one after another. Returns the errors of those that cannot be read."""
        stored, errors = [self._stored(file) for file in files], dict[int, str]()
        offsets = list(accumulate((file.size for file in files), initial=0))
        by_folder: dict[str, list[int]] = defaultdict(list)
        for at, file in enumerate(stored):
            by_folder[file.folder].append(at)

        async def fetch(positions: list[int]) -> None:
            """Halving finds the files at fault."""
            copies = [Copy(stored[at].entry, 0, files[at].size, offsets[at]) for at in positions]
            try:
                for at in positions:
                    self._check_exists(stored[at])
                await self.store.fetch(stored[positions[0]].folder, copies, path)
            except (Conflict, InvalidArgument, NotFound, PermissionDenied) as error:
                if len(positions) == 1:
                    errors[positions[0]] = str(error)
                else:
                    await fetch(positions[: len(positions) // 2])
                    await fetch(positions[len(positions) // 2 :])

        await for_each(list(by_folder.values()), fetch, references.CALLS_AT_ONCE)
        return errors

    async def _with_referenced(self, piece: Piece, local: str, target: str, is_sample: bool) -> Piece:
        """A sample, which begins at the table's first row, is cut off after a few files."""
        rows, found = await self._locate(piece, local, SAMPLE_PATHS if is_sample else None)
        paths = list(rows)
        offsets = [0, *accumulate(0 if isinstance(one, str) else one.file.size for one in found.values())]
        if is_sample:
            found = {path: found[path] for path, at in zip(found, offsets, strict=False) if at < 4 * SAMPLE_BYTES}
        elif offsets[-1] > COPY_BYTES_MAX:
            raise InvalidArgument(
                f"one split names more than {COPY_BYTES_MAX >> 30} GiB: choose another output, and a small --batch-size"
            )
        if piece.span is not None and len(found) < len(paths):
            piece = replace(piece, span=replace(piece.span, last=rows[paths[len(found)]]))
        places = await references.fetch(self.store, found, target)
        versions = references.versions_of(found)
        return replace(piece, referenced=Referenced(self.scratch.disk.local_path(target), places, versions))

    async def referenced_versions(self, files: Sequence[Entry], piece: Piece) -> str:
        """The present state of the files that the piece's rows name, which are not fetched."""
        piece = await self.with_vector(piece)
        async with self.scratch.file() as path:
            await self.copy(files, piece, path)
            _, found = await self._locate(piece, self.scratch.disk.local_path(path), None)
        return references.versions_of(found)

    async def _locate(
        self, piece: Piece, local: str, most: int | None
    ) -> tuple[dict[str, int], dict[str, references.Located | str]]:
        """The paths as in Inspected, and the files of the first ones."""
        assert self.check_reference is not None
        request = Inspect(local, piece, self.signature, self.options, finds_paths=True)
        rows = (await self.inspectors.footers.inspect(request)).paths
        folder = self.folder + ("" if self.delta else folder_of(piece.files[0][0]))
        bytes_max = media_of(self.signature).bytes_max
        return rows, await references.locate(self.store, folder, list(rows)[:most], bytes_max, self.check_reference)

    async def copy(self, files: Sequence[Entry], piece: Piece, path: str) -> None:
        """Make `path` hold the piece, which is no group of tables."""
        file = files[0]
        if self.kind in GROUPED:
            wanted = [one for one, (_, size) in zip(files, piece.files, strict=True) if size > 0]
            offsets = accumulate((one.size for one in wanted), initial=0)
            await self._fetch([Copy(one, 0, one.size, at) for one, at in zip(wanted, offsets, strict=False)], path)
        elif piece.span is not None and (text := piece.span.text) is not None:
            head = [Copy(file, 0, text.head, 0)] if text.head else []
            await self._fetch([*head, Copy(file, text.start, text.end, text.head)], path)
        elif file.size > SMALL_BYTES and (footer := await self._footer(file, piece, path)) is not None:
            tail = file.size - TAIL_BYTES  # which is there already
            ranges = list(footer.ranges)
            for other in self.others:
                ranges += (await self._replace(signature=other)._inspect(piece, path, file.size)).ranges
            await self._fetch_ranges(file, [(min(start, tail), min(end, tail)) for start, end in _union(ranges)], path)
        else:
            await self._fetch_ranges(file, [(0, file.size)], path)

    async def layout(self, file: Entry, piece: Piece, *, is_sample: bool = False) -> Layout:
        """`is_sample`: of a text file, the beginning is enough."""
        piece = await self.with_vector(piece)
        async with self.scratch.file() as path:
            if (footer := await self._footer(file, piece, path)) is not None and footer.layout is not None:
                return footer.layout
        layout, end = await self._first_window(file, piece, is_sample)
        while not is_sample and end < file.size and (text := layout.text) is not None:
            end = min(file.size, text.end + WINDOW_BYTES)
            window = replace(piece, span=Span(0, 0, TextRange(text.head, text.end, end, 0)))
            async with self.scratch.file() as path:
                await self.copy([file], window, path)
                more = (await self._inspect(window, path)).layout
            if more is None and self.kind == "shards":  # it has a link, whose target may be anywhere
                return await self._whole_layout(file, piece)
            if more is None or more.text is None or (more.text.end <= text.end and end < file.size):
                raise InvalidArgument(f"it has a record of more than {WINDOW_BYTES >> 21} MiB after byte {text.end:,}")
            layout = Layout(
                layout.rows + more.rows,
                layout.sizes + more.sizes,
                replace(text, end=more.text.end),
                layout.kept + more.kept,
            )
        return layout

    async def _whole_layout(self, file: Entry, piece: Piece) -> Layout:
        async with self.scratch.file() as path:
            await self._fetch_ranges(file, [(0, file.size)], path)
            if (layout := (await self._inspect(piece, path)).layout) is None:
                raise InvalidArgument("its rows cannot be counted")
        return layout

    async def _first_window(self, file: Entry, piece: Piece, is_sample: bool) -> tuple[Layout, int]:
        """The layout of the shortest prefix that has one, and where that ends."""
        sizes = [SAMPLE_BYTES, 8 * SAMPLE_BYTES] if is_sample else []
        async with self.scratch.file() as path:
            start = 0
            for end in (*(size for size in (*sizes, WINDOW_BYTES) if size < file.size), file.size):
                await self._fetch_ranges(file, [(start, end)], path)
                if (layout := (await self._inspect(piece, path)).layout) is not None:
                    return layout, end
                start = end
        raise InvalidArgument("its rows cannot be counted")

    async def _footer(self, file: Entry, piece: Piece, path: str) -> Inspected | None:
        """None: it is not Parquet."""
        if self.kind not in ("", "parquet") or not file.size:
            return None
        tail = min(file.size, TAIL_BYTES)
        await self._fetch_ranges(file, [(0, min(file.size - tail, HEAD_BYTES)), (file.size - tail, file.size)], path)
        footer = await self._inspect(piece, path, tail)
        if footer.layout is None and footer.ranges:
            await self._fetch_ranges(file, footer.ranges, path)
            footer = await self._inspect(piece, path, file.size)
        return None if footer.layout is None else footer

    async def _inspect(self, piece: Piece, path: str, tail: int = 0) -> Inspected:
        inspector = self.inspectors.footers if tail else self.inspectors.texts
        return await inspector.inspect(
            Inspect(self.scratch.disk.local_path(path), piece, self.signature, self.options, tail)
        )

    async def _fetch_ranges(self, file: Entry, ranges: Sequence[tuple[int, int]], path: str) -> None:
        places = [(start, end, start) for start, end in ranges if start != end]
        await self._fetch_stored(self._stored(file), places, path)

    def _stored(self, file: Entry) -> StoredFile:
        return self.delta.files[file.name].stored if self.delta else StoredFile(self.folder, file)

    def _check_exists(self, file: StoredFile) -> None:
        if self.delta and file.entry.version == ABSENT:
            raise InvalidArgument(
                f"the table's log names {file.folder}{file.entry.name}, which does not exist: restore it, or copy "
                "the table again"
            )

    async def _fetch_stored(self, file: StoredFile, ranges: Sequence[tuple[int, int, int]], path: str) -> None:
        self._check_exists(file)
        await self._replace(folder=file.folder)._fetch([Copy(file.entry, *one) for one in ranges], path)

    async def _fetch(self, copies: Sequence[Copy], path: str) -> None:
        if sum(copy.end - copy.start for copy in copies) > COPY_BYTES_MAX:
            raise InvalidArgument(
                f"more than {COPY_BYTES_MAX >> 30} GiB of it can only be read together: write smaller files or row "
                "groups, or store text uncompressed"
            )
        try:
            await self.store.fetch(self.folder, copies, path)
        except Conflict as error:  # no other attempt would get the listed version either
            raise InvalidArgument(str(error)) from error
