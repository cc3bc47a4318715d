"""What the choice of a project's packages knows of common ones."""

from __future__ import annotations

from typing import Final

from idunno.models.known.imports import IMPORTS

NAMES: Final = frozenset(IMPORTS.values())
PICKLED: Final = ("catboost", "category_encoders", "imblearn", "lightgbm", "pandas", "sklearn", "xgboost")
"""The modules that are looked for in pickles."""
OUTDATED: Final = {
    "flask/Markup": "flask<3",
    "flask/escape": "flask<3",
    "pydantic/BaseSettings": "pydantic<2",
    "fastapi/templating": "starlette<1",  # most apps call TemplateResponse(name, context)
    "starlette/templating": "starlette<1",
}
"""Imports that tell of code for earlier releases."""
TENSORFLOWS: Final = {
    r"keras==(2\.\d+)": r"tensorflow==\1.0",
    r"numpy==1\.(1?\d|2[0-3])\b": "tensorflow==2.12.1",
    r"numpy==1\.2[45]\b": "tensorflow==2.15.1",
}
"""The release to add beside an old pin. pip would download 500 MB for each one that it tries."""
PLATFORMS: Final = {
    **dict.fromkeys(("pywin32", "pypiwin32", "pywinpty", "windows-curses", "twisted-iocpsupport"), "win32"),
    "tensorflow-intel": "win32",
    **dict.fromkeys(("appscript", "tensorflow-macos", "tensorflow-metal"), "darwin"),
}
"""What has no wheel for Linux, and no marker in the output of `pip freeze`."""
