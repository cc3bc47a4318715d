"""Lets unchanged code run from a version's fetched files, without a network."""

from __future__ import annotations

import os
from pathlib import Path

from idunno.models.hosted.access import PORTS_VARIABLE
from idunno.runner.downloads.caches import keep_caches_in
from idunno.runner.downloads.repeats import Receipts


def use_fetched_files(home: Path, folder: Path) -> None:
    """Call it once, when the variables are set, and before any code of the model runs."""
    keep_caches_in(home, folder)
    Receipts(home, folder).skip_downloads(has_network=PORTS_VARIABLE in os.environ)
