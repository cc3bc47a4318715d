# `with fs.transaction`: files that are committed together, one after
# another.
from __future__ import annotations

import contextlib
from typing import Any

from fsspec.transaction import Transaction


class EndingTransaction(Transaction):  # type: ignore[misc]
    """A transaction that ends even when its commit fails.

    In fsspec before 2026.9 it stays open then, and whatever this process writes later waits for an
    end that never comes.
    """

    fs: Any

    def complete(self, commit: bool = True) -> None:
        filesystem, files = self.fs, self.files
        try:
            super().complete(commit)
        finally:
            filesystem._intrans, filesystem._transaction, self.fs = False, None, None
            while files:
                with contextlib.suppress(OSError):  # only the first error is raised
                    files.popleft().discard()
