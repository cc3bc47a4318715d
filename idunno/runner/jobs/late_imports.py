"""What the table libraries import at their first use, and a model's first job would wait for."""

from __future__ import annotations

import sys
from importlib import import_module


def import_for_tables(*, takes_frame: bool) -> None:
    """Only parts of the libraries that the model has imported, so that little memory is added."""
    if (pandas := sys.modules.get("pandas")) is None:
        return
    try:
        if "pyarrow" in sys.modules:
            import_module("pyarrow.parquet")
            import_module("pyarrow.pandas_compat")
        if takes_frame and (narwhals := sys.modules.get("narwhals.stable.v2")) is not None:
            narwhals.from_native(pandas.DataFrame())  # as scikit-learn does with each DataFrame
    except Exception as error:  # noqa: BLE001 - the model may work without these
        sys.stderr.write(f"idunno could not preload the table libraries, so jobs may fail: {error!r}\n")
