"""The list of projects: a TOML file with a table `projects.NAME` for each."""

from __future__ import annotations

import shutil
import subprocess
import sys
import tomllib
from pathlib import Path
from typing import Any
from urllib.parse import urlencode

import msgspec

from bench.support.online_load import ROOT


class Project(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """An app, and the POST request that it gets."""

    name: str
    folder: str
    app: str = "app:app"
    app_dir: str = "."  # from which the app is imported
    packages: list[str] | None = None  # None: its requirements.txt; empty: those of this Python
    variables: dict[str, str] = {}
    deploy: list[str] = []  # more flags
    server: str = ""  # the arguments of `python -m` for one worker, with {port}
    path: str = "/predict"
    headers: dict[str, str] = {}
    json: Any = None
    form: dict[str, Any] | None = None
    varies: str = ""  # a pattern for what differs between the responses of its own server
    repository: str = ""
    commit: str = ""
    note: str = ""
    held_out: bool = False

    def request(self) -> tuple[bytes, dict[str, str]]:
        """Its body and headers."""
        if self.form is not None:
            return urlencode(self.form).encode(), {"Content-Type": "application/x-www-form-urlencoded", **self.headers}
        return msgspec.json.encode(self.json), {"Content-Type": "application/json", **self.headers}


def read_projects(listing: Path, folders: Path) -> list[Project]:
    projects = []
    for name, table in tomllib.loads(listing.read_text())["projects"].items():
        folder = folders.resolve() / table.get("folder", name)
        projects.append(msgspec.convert({**table, "name": name, "folder": str(folder)}, Project))
    return projects


def example(scratch: Path) -> Project:
    """A trained copy of examples/churn-api, which needs no package index."""
    folder = shutil.copytree(ROOT / "examples/churn-api", scratch / "example")
    (folder / "requirements.txt").unlink()
    subprocess.run([sys.executable, "train.py"], cwd=folder, check=True)
    return Project("churn", str(folder), "app.main:app", packages=[], json={"plan": "pro", "tenure": 5})
