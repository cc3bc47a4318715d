# Recognises what `save_model` of XGBoost, LightGBM and CatBoost writes.
#
# Rule 1: the first bytes decide, because the libraries take any suffix.
from __future__ import annotations

import re
from collections.abc import Callable
from pathlib import Path
from typing import Final

from idunno.plugins.runtimes.common.files import tail, without_gpu
from idunno.plugins.runtimes.interface import Found, Kind
from idunno.plugins.runtimes.interface.finding import begins_as_pickle, found_file, head, numbers_of, only_file, pinned

_LEARNER: Final = re.compile(rb'\{\s*"learner"\s*:|\{L\0{7}\x07learner')
"""How a model of XGBoost begins, as JSON and as UBJSON."""
_VERSION: Final = re.compile(rb'"version":\s*\[\s*(\d+),\s*(\d+),\s*(\d+)|version\[#L\0{7}\x03i(.)i(.)i(.)', re.DOTALL)
XGBOOST_RECENT: Final = [2, 1, 4]
"""Earlier releases have no build without GPU code, and do not work with today's scikit-learn."""
OLD_SCIKIT_LEARN: Final = "scikit-learn<1.6"
_OLD_NUMPY: Final = "numpy<2"


def find_xgboost(path: Path, api: str) -> Found | None:
    model = only_file(path, lambda one: _LEARNER.match(head(one)) is not None or _is_old(one))
    return None if model is None else found_file(path, model, xgboost_requirements(model), api)


def _is_old(model: Path) -> bool:
    """Whether the file has the binary format that XGBoost wrote until 2.0."""
    if begins_as_pickle(model):  # that of a Booster has the same bytes near its start
        return False
    return re.search(rb"\x06\0{7}gbtree|\x08\0{7}gblinear|\x04\0{7}dart", head(model, 512)) is not None


def xgboost_requirements(model: Path) -> list[str]:
    version = xgboost_version(tail(model))
    if numbers_of(version) >= XGBOOST_RECENT:
        return [*pickle_requirements("xgboost", version), "pandas", "scikit-learn"]
    needed = without_gpu("xgboost<3.1" if _is_old(model) else "xgboost")  # 3.1 dropped that format
    return [*needed, "pandas", "scikit-learn"]


def xgboost_version(content: bytes) -> str:
    """The release that saved a model, in JSON or UBJSON; "" if these bytes do not have it."""
    found = _VERSION.search(content)
    if found is None:
        return ""
    return ".".join(str(int(part)) for part in found.groups()[:3] if part) or ".".join(
        str(ord(part)) for part in found.groups()[3:]
    )


def pickle_requirements(package: str, version: str) -> list[str]:
    """Unlike a library's own file, a pickle works only in the release that saved it. An old one
    also needs libraries of its time, and does not declare that."""
    if package == "lightgbm" and version:
        old = [OLD_SCIKIT_LEARN, _OLD_NUMPY] if int(version) < 4 else []
        return [f"lightgbm=={version}.*", *old]
    if package != "xgboost":
        return [package]
    if numbers_of(version)[:2] == [3, 1]:  # it knows a DataFrame by its module, which pandas 3 has renamed
        return [*without_gpu(pinned(package, version)), "pandas<3"]
    if not version or numbers_of(version) >= XGBOOST_RECENT:
        return without_gpu(pinned(package, version))
    old = [_OLD_NUMPY, "setuptools<82"] if numbers_of(version) < [2] else []
    old += ["pandas<2"] if numbers_of(version) < [1, 6] else []
    return [pinned(package, version), OLD_SCIKIT_LEARN, "pandas<3", *old]


def find_catboost(path: Path, api: str) -> Found | None:
    model = only_file(path, lambda one: head(one, 4) == b"CBM1")
    return None if model is None else found_file(path, model, ["catboost", "pandas"], api)


def find_lightgbm(path: Path, api: str) -> Found | None:
    model = only_file(path, lambda one: re.match(rb"tree\r?\nversion=", head(one)) is not None)
    return None if model is None else found_file(path, model, LIGHTGBM_REQUIREMENTS)


def xgboost_lines(build: str, version: str) -> list[str]:
    """The requirements for an installed XGBoost. `build`: the package that has provided it."""
    is_recent = numbers_of(version) >= XGBOOST_RECENT
    return without_gpu(pinned("xgboost", version)) if is_recent else [pinned(build, version)]


LIGHTGBM_REQUIREMENTS: Final = ("lightgbm>=4", "pandas")
"""A file records only the version of its format."""


def _kind(name: str, find: Callable[[Path, str], Found | None]) -> Kind:
    load = f"idunno.plugins.runtimes.boosters.load:load_{name}"
    return Kind(name, find, load, libraries=("pandas", name), fits_in_process=lambda folder: True)


XGBOOST: Final = _kind("xgboost", find_xgboost)
LIGHTGBM: Final = _kind("lightgbm", find_lightgbm)
CATBOOST: Final = _kind("catboost", find_catboost)
