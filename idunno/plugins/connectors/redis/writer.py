# Appends to a stream: each flush is one transaction.
#
# Rule 1: the transaction also sets a receipt, which it watches. So after a lost connection the next
#         try knows whether the batch was written, and only one of two tries can succeed.
from __future__ import annotations

import secrets
from collections.abc import Sequence
from typing import Final

from idunno.plugins.connectors.interface import Unavailable
from idunno.plugins.connectors.interface.brokers import Message, Producer
from idunno.plugins.connectors.redis.connection import Command, Connection
from idunno.plugins.connectors.redis.entries import fields_of

RECEIPT_S: Final = 24 * 3600
"""After a longer outage, a batch may be written twice."""


class Writer(Producer):
    def __init__(self, url: str) -> None:
        self._connection = connection = Connection(url)
        settings = connection.address.settings
        self._field = settings.get("field")
        trim = (b"MAXLEN", b"~", settings["maxlen"].encode()) if "maxlen" in settings else ()
        self._add: Command = (b"XADD", connection.key.encode(), *trim, b"*")
        self._receipt = f"{connection.key}:idunno:{secrets.token_hex(8)}"
        self._number = 0  # of the batch
        self._batch: list[Command] = []
        self._later: list[Command] = []
        connection.call(("XLEN", connection.key))

    def send(self, messages: Sequence[Message]) -> None:
        self._later += [(*self._add, *fields_of(message, self._field)) for message in messages]

    def flush(self) -> dict[int, str]:
        while self._batch or self._later:
            if not self._batch:
                self._batch, self._later = self._later, []
            self._write()
        return {}

    def close(self) -> None:
        self._connection.close()

    def _write(self) -> None:
        connection, number = self._connection, b"%d" % self._number
        # XLEN fails on a key of another type, where each XADD would fail but the receipt be set.
        *_, written = connection.call(("XLEN", connection.key), ("WATCH", self._receipt), ("GET", self._receipt))
        if written == number:
            connection.call(("UNWATCH",))
            replies = []
        else:
            receipt = ("SET", self._receipt, number, "EX", RECEIPT_S)
            replies = connection.call(("MULTI",), *self._batch, receipt, ("EXEC",))[-1]
            if replies is None:
                raise Unavailable(connection.about("an earlier try of this write arrived late"))
        failed = [
            (add, reply) for add, reply in zip(self._batch, replies, strict=False) if isinstance(reply, Exception)
        ]
        self._batch, self._number = [add for add, _ in failed], self._number + 1
        if failed:
            raise connection.failure(failed[0][1])
