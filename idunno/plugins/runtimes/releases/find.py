"""Reads from a model file which releases have saved it, without importing their libraries."""

from __future__ import annotations

import re
from pathlib import Path
from typing import Final

from idunno.plugins.runtimes.boosters.find import XGBOOST_RECENT, pickle_requirements, xgboost_version
from idunno.plugins.runtimes.common.files import first, members, tail
from idunno.plugins.runtimes.interface import InvalidArgument
from idunno.plugins.runtimes.interface.finding import Release, as_constraint, head, is_pickle, numbers_of, pieces
from idunno.plugins.runtimes.pytorch.find import PROGRAM, torch_version
from idunno.plugins.runtimes.sklearn.find import NUMPY_2_SINCE, catboost_version, saved_versions, versions_in
from idunno.plugins.runtimes.tensorflow.find import keras_version

_OLDEST: Final = {"xgboost": [1, 6], "lightgbm": [3]}
"""A library's own file of an earlier release is left to a newer one: the loaders need these."""
_XGBOOST_BINARY: Final = re.compile(
    rb"(?:binf)?.{20}([\x01-\x03])\0{3}(.)\0{3}.*\0{7}(?:gbtree|gblinear|dart)", re.DOTALL
)
"""The header of the old binary format, with the major and the minor release."""


def releases_of(path: Path) -> list[Release]:
    try:
        is_pickled = is_pickle(path) or path.suffix.lower() in (".skops", ".bento")
        versions = saved_versions(path) if is_pickled else _native_versions(path)
    except (InvalidArgument, OSError):  # whatever loads the file reports that
        return []
    return [
        Release(
            package,
            version + ".*" * version.isdecimal(),
            _beside(package, version),
            _builds(package, version, is_pickled=is_pickled),
            is_pickled or path.suffix.lower() == ".mar",
        )
        for package, version in versions.items()
        if re.fullmatch(r"\d{1,9}(\.\d{1,9})*(rc\d+)?(\.post\d+)?(\.dev\d+)?|\d\.\d\.\*", version)
    ]


def _native_versions(path: Path) -> dict[str, str]:
    start, suffix = head(path), path.suffix.lower()
    if suffix == ".mar":
        return versions_in(members(path, r".*\.(pkl|pickle|joblib)").values())
    if suffix == ".pt2":
        return {"torch": torch_version(members(path, PROGRAM).values()).partition("+")[0]}
    if suffix == ".keras":
        return {"keras": version} if (version := keras_version(path)).startswith("3.") else {}
    if start.startswith(b"CBM1"):
        return {"catboost": next(filter(None, map(catboost_version, pieces(path))), "")}
    if start.startswith(b"tree"):
        return {"lightgbm": first(rb"^version=v(\d+)", start)}
    if binary := _XGBOOST_BINARY.match(start):
        return {"xgboost": f"{ord(binary[1])}.{ord(binary[2])}.*"}
    return {"xgboost": xgboost_version(tail(path))} if start.startswith(b"{") else {}


def _beside(package: str, version: str) -> tuple[str, ...]:
    lines = [line for line in pickle_requirements(package, version) if not line.startswith(package)]
    if package == "scikit-learn" and version.startswith("0."):
        lines.append("numpy<1.24")  # code of its time uses np.float
    elif numbers_of(version) < NUMPY_2_SINCE.get(package, []):
        lines.append("numpy<2")
    if package == "xgboost" and XGBOOST_RECENT <= numbers_of(version) < [3, 2]:
        lines.append("scikit-learn<1.8")  # its `load_model` reads `_estimator_type`, which 1.8 has removed
    # Nothing else would install setuptools.
    return tuple(line if line.startswith("setuptools") else as_constraint(line) for line in lines)


def _builds(package: str, version: str, *, is_pickled: bool) -> tuple[str, ...]:
    if not is_pickled and numbers_of(version) < _OLDEST.get(package, []):
        return ()
    return (package, f"{package}-cpu") if package == "xgboost" and numbers_of(version) >= XGBOOST_RECENT else (package,)
