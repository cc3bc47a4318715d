# A connector's URL as the input of a job, and as the target of its results
# (docs/internals/decisions/0034-connectors.md).
#
# Rule 1: only a `str` can be a URL, never a `Path`. A gateway, which acts for users, passes only
#         paths, so it opens no connector.
# Rule 2: a URL may hold a password, so messages show `name` and never `url`.
from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, field
from functools import partial
from typing import IO, TYPE_CHECKING

from idunno.base.errors import DeadlineExceeded, InvalidArgument
from idunno.client.tables.formats import JSON_LINES, format_of
from idunno.plugins.connectors.registry import Connector, connector_for, connector_of, scheme_of, without_secrets

if TYPE_CHECKING:
    from tempfile import TemporaryDirectory

    from idunno.client.connection.base import Deadline
    from idunno.client.files.transfer import Progress
    from idunno.client.jobs.results import JobResults
    from idunno.models.options import Options
    from idunno.models.signature import Signature

type Input = tuple[IO[bytes], str] | TemporaryDirectory[str]
"""A temporary file at its beginning with its kind (formats/detection.py), or a folder whose
files are the rows. The caller closes it."""


@dataclass(frozen=True, slots=True)
class _Remote:
    url: str = field(repr=False)

    @property
    def name(self) -> str:
        return without_secrets(self.url)

    @property
    def connector(self) -> Connector:
        return connector_for(self.url)


@dataclass(frozen=True, slots=True)
class Source(_Remote):
    query: str = ""
    """SQL. Only a database gets one."""
    progress: Progress | None = None
    """Of the bytes that are read."""
    signature: Signature | None = None
    options: Options | None = None
    """These tell a database which columns the model gets, and which are only kept."""

    async def open(self, *, any_files: bool, deadline: Deadline) -> Input:
        import asyncio

        what = f"reading {self.name}"
        try:
            async with asyncio.timeout(deadline.left_s(what)) as limit:
                opened = await self._read(any_files)
        except TimeoutError:
            if not limit.expired():
                raise
            raise DeadlineExceeded(f"{what} took more than {deadline.total_s:g} s: give a longer timeout") from None
        deadline.renew_default()
        return opened

    async def _read(self, any_files: bool) -> Input:
        """`any_files`: the model takes files of any format."""
        if self.connector.kind == "store":
            from idunno.client.buckets.inputs import open_input  # it imports NumPy

            return await open_input(self, any_files=any_files)
        from idunno.client.jobs.query_columns import column_uses  # so does this

        if not self.query.strip():
            raise InvalidArgument(f"{self.name} is a database: select its rows with `--query 'SELECT ...'` or `query=`")
        uses = partial(column_uses, self.signature, self.options)
        return await self.connector.database().read(self.url, self.query, uses, self.progress), "parquet"


@dataclass(frozen=True, slots=True)
class Target(_Remote):
    table: str = ""
    """A database always gets one, and nothing else does. Its key is the kept columns."""
    format: str = ""
    """Of a file; empty for a database."""
    escape_formulas: bool = True

    @property
    def is_table(self) -> bool:
        return self.format != JSON_LINES

    async def check(self, *, source: Source | None = None, keep: Sequence[str] | None = None) -> None:
        """Raise now what `write` would raise after the job, as far as that can be known. `source`:
        the job's input. `keep`: the kept columns. Each is None if it is not known."""
        if self.connector.kind == "database":
            await self.connector.database().check(self.url, self.table, keep)
        else:
            from idunno.client.buckets.outputs import check_target

            await check_target(self, source)

    async def write(self, results: JobResults, progress: Progress | None = None) -> None:
        """Write all results or none. `progress` counts rows for a database, and else bytes."""
        from idunno.client.connection.base import TRANSFER_S

        if self.connector.kind == "database":
            limit_s = results.client._deadline(TRANSFER_S).total_s
            await self.connector.database().write(self.url, self.table, results.table(), progress, limit_s)
        else:
            from idunno.client.buckets.outputs import write_results

            await write_results(self, results, progress)


def source_of(data: object, *, query: str = "", progress: Progress | None = None) -> Source | None:
    """None if `data` is not a URL, or names a stored file. Raises InvalidArgument."""
    is_url = scheme_of(data) not in ("", "idunno")
    if not (is_url and _is_database(str(data))) and query:
        raise InvalidArgument("a query needs a database as the input: give postgresql://HOST/DATABASE")
    return Source(str(data), query, progress) if is_url else None


def target_of(path: object, *, table: str = "", format: str = "", escape_formulas: bool = True) -> Target | None:
    """None if `path` is not a URL. Raises InvalidArgument."""
    is_url, url = bool(scheme_of(path)), str(path)
    if not (is_url and _is_database(url)):
        if table:
            raise InvalidArgument(
                "a table's name needs a database as the output: give postgresql://HOST/DATABASE, "
                "or read a table with the query 'SELECT * FROM NAME'"
            )
        return Target(url, "", format_of(url, format), escape_formulas) if is_url else None
    if not table:
        raise InvalidArgument(f"{without_secrets(url)} is a database: name the table with `--table NAME` or `table=`")
    if format:
        raise InvalidArgument(f"{without_secrets(url)} is a database, which has no file format: leave out {format}")
    return Target(url, table)


def _is_database(url: str) -> bool:
    """Raises InvalidArgument if jobs cannot use this URL."""
    connector = connector_of(url)
    if connector is None:
        raise InvalidArgument(
            f"jobs cannot use {scheme_of(url)}:// URLs here: give a local path, s3://BUCKET/KEY or "
            "postgresql://HOST/DATABASE"
        )
    if connector.kind == "broker":
        raise InvalidArgument(f"{without_secrets(url)} has no end, so it is not for a job: use `idunno stream add`")
    connector.check_installed()
    return connector.kind == "database"
