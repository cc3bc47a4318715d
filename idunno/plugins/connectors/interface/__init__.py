"""All that a connector may use of idunno, and the roles that it can play.

A connector is a folder with one module for each role, which the registry loads by its name:

    broker.py      brokers.Broker        streams, in a process that a node starts
    database.py    databases.Database    the input and results of jobs, in the client
    store.py       stores.Store          the same and models, in the client
    backups.py     stores.Backups        archives, in the client
    locations.py   stores.Locations      the files of dataset jobs, in a node's transfer helper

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

__all__ = ["Cancelled", "Conflict", "Corrupt", "DeadlineExceeded", "Exhausted", "IdunnoError"]
__all__ += ["InvalidArgument", "ModelFailed", "NotFound", "PermissionDenied", "TooLarge", "Unavailable", "Unconfirmed"]
__all__ += ["Progress", "document_text"]

type Progress = Callable[[int, int], None]
"""Gets what is done and the total, which is 0 if it is not known. Call it on the event loop."""
