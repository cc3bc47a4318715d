"""Checks a new version against expected outputs. Every client imports this module, so the others
are imported on use."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import TYPE_CHECKING

from idunno.client.connection.base import Base
from idunno.features.notebook.client.gate import Encode

if TYPE_CHECKING:
    from idunno.features.expect.client.check import Expectation


async def read_expectation(client: Base, expect: object, encode: Encode, report: Callable[[str], None]) -> Expectation:
    """Read a file or table of rows and outputs. Raises InvalidArgument, TooLarge,
    OSError."""
    from idunno.features.expect.client.check import Expectation
    from idunno.features.expect.client.table import read

    table = await asyncio.to_thread(read, expect, encode)
    return Expectation(table, encode, report)
