"""`--max-errors`: how many failed rows a job may have, and still succeed."""

from __future__ import annotations

import re

from idunno.base.errors import InvalidArgument


def errors_allowed(limit: int | str, rows: int) -> int:
    """How many of these rows may fail. Raises InvalidArgument."""
    match = re.fullmatch(r"(\d{1,15})|(100|\d{1,2}|\d{0,2}\.\d{1,12}) ?%", str(limit))
    if match is None:
        raise InvalidArgument(
            f"--max-errors cannot be {str(limit)[:40]!r}: give a number of rows, or a share such as 0.5%"
        )
    if match[1]:
        return int(match[1])
    whole, _, decimals = match[2].partition(".")
    return int(whole + decimals) * rows // int("100" + "0" * len(decimals))


def excess(limit: int | str, errors: int, rows: int) -> str:
    """Why these errors fail the job; "" if they do not."""
    if errors <= errors_allowed(limit, rows):
        return ""
    return f"{errors:,} of {rows:,} rows failed, but --max-errors is {limit}"
