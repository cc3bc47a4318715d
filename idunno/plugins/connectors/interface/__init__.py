"""All that a connector may use of idunno, and the roles that it can play.

A connector is a folder with one module for each role, which the registry loads by its name:

    a broker     reader.Reader(stream, attempt)       Consumer   in a stream's process
                 writer.Writer(url)                   Producer
    a database   database                             Database   in the client
    a store      store.open_bucket(url, reads_only)   Bucket     in the client: jobs and models
                 backups.Prefix(url)                  Objects    in the client: archives

The roles are in three modules, so that no process imports what only another one needs.

Rule 1: a connector raises only IdunnoError, or OSError for local files. No message has a secret.
Rule 2: its coroutines never block the event loop, end soon when they are cancelled, and give up on
        a silent server.
"""

from __future__ import annotations

from collections.abc import Callable

from idunno.base.errors import (
    Cancelled,
    Conflict,
    Corrupt,
    DeadlineExceeded,
    Exhausted,
    IdunnoError,
    InvalidArgument,
    ModelFailed,
    NotFound,
    PermissionDenied,
    TooLarge,
    Unavailable,
    Unconfirmed,
)
from idunno.base.text import document_text

type Progress = Callable[[int, int], None]
"""Gets what is done and the total, which is 0 if it is not known. Call it on the event loop."""
