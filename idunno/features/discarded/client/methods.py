"""Client methods for discarded files. They import late what would slow every command."""

from __future__ import annotations

import os
from pathlib import Path

from idunno.client.connection.base import Base
from idunno.features.discarded.api import DISCARDED, AskSets, DiscardedSet


class Discarded(Base):
    async def discarded(self, model: str) -> list[DiscardedSet]:
        """List the sets of files that the ended processes of an app have written outside a volume.

        The oldest comes first: see `idunno docs discarded-files`. A node that does not respond is
        logged. Raises NotFound, PermissionDenied.

        >>> [one.files for one in await cluster.discarded("notes")]
        """
        from idunno.features.discarded.client.download import warn_of_unknown

        report = await self._call(DISCARDED, AskSets(model))
        warn_of_unknown(report)
        return report.sets

    async def get_discarded(self, model: str, folder: str | os.PathLike[str]) -> list[DiscardedSet]:
        """Save the sets of `discarded` in a new or empty folder, one subfolder each.

        Returns those that are saved, and logs why any other is not. Raises NotFound (also if there
        is none), PermissionDenied, Unavailable, OSError.

        >>> await cluster.get_discarded("notes", "rescued")  # doctest: +SKIP
        """
        from idunno.features.discarded.client.download import download_sets

        return await download_sets(self, model, Path(folder))
