# Recognises scikit-learn models in skops, joblib and pickle files.
#
# Rule 1: a pickle is code. Here its bytes are only searched for versions and library names.
from __future__ import annotations

import re
from collections.abc import Callable, Iterable, Mapping
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Final

from idunno.plugins.runtimes.boosters.find import OLD_SCIKIT_LEARN, pickle_requirements, xgboost_version
from idunno.plugins.runtimes.common.files import first, members, only_of_format
from idunno.plugins.runtimes.interface import Found, InvalidArgument, Kind, finding, listed, model_toml, objects

SUFFIXES: Final = (".skops", *finding.PICKLES)
PACKAGES: Final = {
    "sklearn": "scikit-learn",
    **{name: name for name in ("xgboost", "lightgbm", "catboost", "statsmodels")},
    "imblearn": "imbalanced-learn",
    "category_encoders": "category-encoders",
    "feature_engine": "feature-engine",
    "cloudpickle": "cloudpickle",
}
"""Modules that pickled models often hold, with their packages."""
_MODULES: Final = {package: re.compile(rb"%b\.[a-z_]" % name.encode()) for name, package in PACKAGES.items()}
NUMPY_2_SINCE: Final = {"scikit-learn": [1, 4, 2], "catboost": [1, 2, 8]}
"""Earlier releases were built for numpy 1, and not all declare it."""
catboost_version: Final = partial(first, rb"Branch: tags/v(\d+(?:\.\d+)+)")
_VERSIONS: Final[dict[str, Callable[[bytes], str]]] = {
    "scikit-learn": partial(first, rb"_sklearn_version[\s\S]{1,160}?(\d+\.\d+(?:\.\d+|rc\d+|\.dev\d+)(?:\.post\d+)?)"),
    "xgboost": xgboost_version,
    "lightgbm": partial(first, rb"tree\nversion=v(\d+)\n"),  # of its format, which follows the major release
    "catboost": catboost_version,
}
_STABLE: Final = ("catboost", "cloudpickle")
"""Any release reads what they have saved."""


def find(path: Path, api: str) -> Found | None:
    model = only_of_format(path, *SUFFIXES)
    if model is None:
        return None
    saved = saved_versions(model)
    found = finding.found_file(path, model, _requirements(model, saved), api)
    unknown = [package for package, version in saved.items() if not version and package not in _STABLE]
    if (saved and not unknown) or any(file.name == finding.REQUIREMENTS for file in found.files):
        return found
    note = (
        f"{model} does not record which versions{' of ' * bool(unknown)}{listed(unknown)} saved it, so the newest are "
        "used: requirements.txt may name others"
    )
    return replace(found, notes=[*found.notes, note])


def saved_versions(model: Path) -> dict[str, str]:
    """The packages that the file uses, each with the release that saved it, or "". Raises
    InvalidArgument."""
    return versions_in(finding.pieces(model) if finding.head(model, 2) != b"PK" else [_schema(model)])


def versions_in(contents: Iterable[bytes]) -> dict[str, str]:
    """As `saved_versions`, for the parts of a pickle."""
    packages, versions = set[str](), dict.fromkeys(_VERSIONS, "")
    for content in contents:
        packages |= {package for package in _MODULES.keys() - packages if _MODULES[package].search(content)}
        for package in versions.keys() & {*packages, "scikit-learn"}:  # a class comes before its state
            versions[package] = versions[package] or _VERSIONS[package](content)
    packages |= {"scikit-learn"} if versions["scikit-learn"] else set()
    return {package: versions.get(package, "") for package in PACKAGES.values() if package in packages}


def requirements(model: Path) -> list[str]:
    """Raises InvalidArgument."""
    return _requirements(model, saved_versions(model))


def _requirements(model: Path, saved: Mapping[str, str]) -> list[str]:
    version = saved.get("scikit-learn", "")
    needed = [finding.pinned("scikit-learn", version), "pandas"]
    for package, its_version in saved.items():
        needed += pickle_requirements(package, its_version) if package != "scikit-learn" else []
    if version and finding.numbers_of(version) < NUMPY_2_SINCE["scikit-learn"]:
        needed.append("numpy<2")
    if "==" in needed[0]:  # it has worked beside the others
        needed = [line for line in needed if line != OLD_SCIKIT_LEARN]
    if finding.head(model, 2) != b"PK":
        return list(dict.fromkeys([*needed, "joblib"]))
    skops = finding.pinned("skops", first(rb'"_skops_version": *"(.*?)"', _schema(model))).replace("==", ">=")
    return list(dict.fromkeys([*needed, skops]))


def _schema(model: Path) -> bytes:
    schema = members(model, "schema.json").get("schema.json")
    if schema is None:
        raise InvalidArgument(f"{model} is an archive, but not one of skops: save the model with skops.io.dump")
    return schema


def is_alone(folder: Path) -> bool:
    """Whether the pickle has no file beside it that its code could import or open. Loading it then
    leaves the process as it is."""
    ours = (finding.ENTRY, finding.REQUIREMENTS, model_toml.NAME, objects.NAME)
    return len([path for path in folder.iterdir() if path.name not in ours]) == 1


KIND: Final = Kind(
    "sklearn",
    find,
    "idunno.plugins.runtimes.sklearn.load:load",
    libraries=("pandas", "sklearn.compose", "sklearn.ensemble"),
    fits_in_process=is_alone,
)
