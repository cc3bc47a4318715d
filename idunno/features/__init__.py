"""Functionality that spans several processes (`idunno docs internals/features`).

Release 0.4.0 kept the engine's shared types here. Programs and pickles that name their old modules
keep working.
"""

from __future__ import annotations

import sys
from importlib import import_module
from importlib.machinery import ModuleSpec
from types import ModuleType
from typing import Final

_DATASET_MODULES: Final = ("inputs", "manifest", "outcome", "pieces", "planning", "sizing", "stored_plan")
MOVED: Final = {
    "canary.api": ["scheduler.api.canary"],
    "datasets.core": [],
    **{f"datasets.core.{name}": [f"jobs.datasets.{name}"] for name in _DATASET_MODULES},
    "durable.api": ["scheduler.api.durable"],
    "gpus.core.devices": ["models.hosted.devices"],
    "locations.core.store": ["jobs.store"],
    "locations.core.urls": ["jobs.urls"],
    "machines.api": ["models.hosted.needs"],
    "notebook.api": ["scheduler.api.example_check"],
    "pipelines": [],
    "pipelines.api": ["scheduler.api.applications", "jobs.pipeline"],
    "pipelines.core": ["jobs.pipeline"],
    "replay.api": ["scheduler.api.replay"],
}
"""For each former module, those that have its contents now."""


class _MovedModules:
    """The finder and loader of the modules in MOVED."""

    def find_spec(self, name: str, path: object = None, target: object = None) -> ModuleSpec | None:
        homes = MOVED.get(name.partition(f"{__name__}.")[2])
        # importlib.abc.Loader, which the type asks for, is slow to import.
        return None if homes is None else ModuleSpec(name, self, loader_state=homes, is_package=not homes)  # type: ignore[arg-type]

    def create_module(self, spec: ModuleSpec) -> None:
        """Python creates the empty module."""

    def exec_module(self, module: ModuleType) -> None:
        assert module.__spec__ is not None
        for home in module.__spec__.loader_state:
            contents = vars(import_module(f"idunno.{home}"))
            vars(module).update({name: value for name, value in contents.items() if not name.startswith("__")})


sys.meta_path.append(_MovedModules())
