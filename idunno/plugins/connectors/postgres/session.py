# One connection to PostgreSQL, used by a thread of its own.
#
# Rule 1: the driver's errors never leave this module, not even as a cause. They may quote the URL.
# Rule 2: a cancelled caller goes on within STOP_S, whatever the server does. libpq cannot be
#         interrupted while it waits for a silent server, so its thread is then left behind.
# Rule 3: nothing is committed except by `commit`, which a stopped session refuses.
from __future__ import annotations

import asyncio
import concurrent.futures
import os
import re
import threading
from collections.abc import Callable, Generator, Iterator
from contextlib import contextmanager, suppress
from typing import Any, Final

import adbc_driver_manager
import adbc_driver_postgresql
import pyarrow as pa
from adbc_driver_postgresql import dbapi

from idunno.plugins.connectors.interface import (
    Cancelled,
    Conflict,
    Exhausted,
    IdunnoError,
    InvalidArgument,
    PermissionDenied,
    TooLarge,
    Unavailable,
    Unconfirmed,
)
from idunno.plugins.connectors.postgres.core.urls import for_libpq, without_url
from idunno.plugins.connectors.registry import without_secrets

STOP_S: Final = 2.0
CANCEL_AGAIN_S: Final = 0.2
"""The server ignores a cancellation that arrives between two statements."""
BATCH_BYTES: Final = 4 * 1024 * 1024
MESSAGE_CHARACTERS_MAX: Final = 600
_ERRORS: Final[dict[str, type[IdunnoError]]] = {
    "08": Unavailable,
    "23": Conflict,
    "40": Conflict,
    "42501": PermissionDenied,
    "53": Exhausted,
    "54": TooLarge,
    "57P": Unavailable,
}
"""By the beginning of the SQLSTATE."""
_BEFORE: Final = re.compile(
    r"^.*?(?:Failed to connect:|ERROR:  |FATAL:  |\(\) failed:)|^.* execute query '.*':|^[A-Z_]+: "
)
_AFTER: Final = re.compile(r"(?s)\nLINE \d+:.*?\^|Query was:.*|\. SQLSTATE: .*")
"""What the driver puts around the words of the server or libpq."""
_LOGIN_REFUSED: Final = re.compile(r"authentication failed|no password supplied|pg_hba\.conf|permission denied")


class Session:
    """Its methods block, and raise IdunnoError."""

    def __init__(self, url: str) -> None:
        self.name = without_secrets(url)
        self._url = for_libpq(url, os.environ)
        self._connection: Any = None
        self._closing = threading.Lock()
        self._stopped = False

    async def run[T](self, work: Callable[[Session], T]) -> T:
        """Connect, call `work`, and disconnect."""
        outcome = concurrent.futures.Future[T]()
        outcome.set_running_or_notify_cancel()
        threading.Thread(target=self._work, args=(work, outcome), name="postgres", daemon=True).start()
        try:
            return await asyncio.wrap_future(outcome)
        except asyncio.CancelledError:
            self._stopped = True
            threading.Thread(target=self._cancel, args=(outcome,), name="postgres cancel", daemon=True).start()
            await asyncio.to_thread(concurrent.futures.wait, [outcome], STOP_S)
            raise

    def _work[T](self, work: Callable[[Session], T], outcome: concurrent.futures.Future[T]) -> None:
        try:
            self._connect()
            try:
                result = work(self)
            finally:
                with self._closing:
                    connection, self._connection = self._connection, None
                    connection.close()
        except BaseException as error:  # noqa: BLE001 - raised by `run`
            outcome.set_exception(error)
        else:
            outcome.set_result(result)

    def _cancel[T](self, outcome: concurrent.futures.Future[T]) -> None:
        for _ in range(round(STOP_S / CANCEL_AGAIN_S)):
            # If the server cannot be reached, it ends the statement when it misses the client.
            with self._closing, suppress(adbc_driver_manager.Error):
                if self._connection is not None:
                    self._connection.adbc_cancel()
            if concurrent.futures.wait([outcome], CANCEL_AGAIN_S).done:
                return

    def _connect(self) -> None:
        try:
            self._connection = dbapi.connect(self._url, autocommit=True)  # transactions are explicit
            return
        except adbc_driver_manager.Error as error:
            why = _readable(without_url(str(error)))
        if _LOGIN_REFUSED.search(why):
            raise PermissionDenied(f"{self.name} refuses the login: {why}; check PGUSER, and PGPASSWORD or ~/.pgpass")
        raise Unavailable(f"cannot connect to {self.name}: {why}")

    @contextmanager
    def _cursor(self) -> Iterator[Any]:
        self._check_running()
        try:
            with self._connection.cursor() as cursor:
                yield cursor
        except (adbc_driver_manager.Error, pa.ArrowException, OSError) as error:  # the last two: while rows arrive
            state, why = getattr(error, "sqlstate", None) or "", _readable(str(error))
            kind = next((kind for start, kind in _ERRORS.items() if state.startswith(start)), InvalidArgument)
            if kind is Unavailable or not (state or self._rolls_back()):
                raise Unavailable(f"the connection to {self.name} was lost: {why}") from None
            raise kind(f"{self.name}: {why}") from None

    def _rolls_back(self) -> bool:
        """Whether the server is still there, which an error without a SQLSTATE does not tell."""
        try:
            with self._connection.cursor() as cursor:
                cursor.execute("ROLLBACK")
        except adbc_driver_manager.Error:
            return False
        return True

    def _check_running(self) -> None:
        if self._stopped:
            raise Cancelled(f"the work on {self.name} was cancelled")

    def execute(self, *statements: str) -> None:
        for statement in statements:
            with self._cursor() as cursor:
                cursor.adbc_statement.set_sql_query(statement)
                cursor.adbc_statement.execute_update()

    def rows(self, query: str, *values: object) -> list[tuple[Any, ...]]:
        """Of a small result. `values` are bound to $1, $2 and so on."""
        with self._cursor() as cursor:
            cursor.execute(query, values or None)
            return list(cursor.fetchall())

    def schema(self, query: str) -> Any:
        """The Arrow schema of a query, which is not run."""
        with self._cursor() as cursor:
            return cursor.adbc_execute_schema(query)

    def batches(self, query: str) -> Generator[Any]:
        """Close it before the session ends."""
        with self._cursor() as cursor:
            size = {adbc_driver_postgresql.StatementOptions.BATCH_SIZE_HINT_BYTES.value: str(BATCH_BYTES)}
            cursor.adbc_statement.set_options(**size)
            cursor.execute(query)
            for batch in cursor.fetch_record_batch():
                self._check_running()
                yield batch

    def copy(self, table: Any, temporary_table: str) -> None:
        with self._cursor() as cursor:
            cursor.adbc_ingest(temporary_table, table, mode="append", temporary=True)

    def begin(self, mode: str) -> None:
        # A server may be set up to print floats with too few digits.
        self.execute(f"BEGIN {mode}", "SET LOCAL extra_float_digits = 3")

    def commit(self) -> None:
        try:
            self.execute("COMMIT")
        except Unavailable as error:
            raise Unconfirmed(f"{error}; either all rows were written or none, and it is safe to repeat") from None


def _readable(message: str) -> str:
    return " ".join(_AFTER.sub(" ", _BEFORE.sub("", message)).split())[:MESSAGE_CHARACTERS_MAX]
