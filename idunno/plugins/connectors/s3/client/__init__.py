"""S3 and the object stores that speak its API (`idunno docs object-stores`).

The connector's functions are imported on first use: they need NumPy, and a node's transfer helper
uses only buckets.py.
"""

from __future__ import annotations

import importlib
from typing import Any, Final

_MODULES: Final = {
    "check_target": "outputs",
    "fetch_model": "models",
    "open_input": "inputs",
    "write_results": "outputs",
}


def __getattr__(name: str) -> Any:
    if name not in _MODULES:
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    return getattr(importlib.import_module(f"{__name__}.{_MODULES[name]}"), name)
