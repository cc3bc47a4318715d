"""Which installed packages the modules of a pickle belong to."""

from __future__ import annotations

import sys
from collections.abc import Iterable
from functools import cache
from importlib import metadata
from importlib.util import find_spec
from pathlib import Path
from typing import Final

from idunno.models.requirements import OWN_PACKAGES
from idunno.models.requirements.lines import name_of, pinned
from idunno.plugins.runtimes.registry import xgboost_lines

_ALWAYS: Final = {"numpy": "numpy", "scipy": "scipy", "pandas": "pandas", "joblib": "joblib", "sklearn": "scikit-learn"}
"""The loader needs these, or the libraries compute with them."""


class Packages:
    """What is installed now: a notebook may install more between two deploys."""

    def __init__(self) -> None:
        self._names = metadata.packages_distributions()
        self._providers = cache(self._find_providers)

    def is_local(self, module: str) -> bool:
        """Whether workers cannot get it from an index, like a notebook or an editable install."""
        top = module.partition(".")[0]
        return top not in sys.stdlib_module_names and not self._providers(top)

    def requirements(self, modules: Iterable[str]) -> str:
        lines = {package for top, package in _ALWAYS.items() if not self._providers(top)}
        for top in {*_ALWAYS, *(module.partition(".")[0] for module in modules)}:
            for provider in self._providers(top):
                if top == "xgboost":
                    lines.update(xgboost_lines(name_of(provider.name), provider.version))
                else:
                    lines.add(pinned(name_of(provider.name), provider.version))
        return "\n".join([OWN_PACKAGES, *sorted(lines), ""])

    def _find_providers(self, top: str) -> list[metadata.Distribution]:
        if top not in self._names or top == "__main__":
            return []
        spec = getattr(sys.modules.get(top), "__spec__", None) or find_spec(top)
        places = [] if spec is None else spec.submodule_search_locations or [spec.origin or ""]
        folders = {Path(place).parent.resolve() for place in places}
        return [
            provider
            for provider in map(metadata.distribution, self._names[top])
            if (folder := Path(str(provider.locate_file(""))).resolve()) in folders
            and (folder.name.endswith("-packages") or provider.read_text("RECORD"))  # not a project's egg-info
        ]
