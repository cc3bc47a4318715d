# Recognises the folder of an MLflow model.
#
# Rule 1: the flavours onnx and spark are left to their own kinds, which need no packages.
from __future__ import annotations

import re
from collections.abc import Mapping
from pathlib import Path
from typing import Final

from idunno.plugins.runtimes.common.files import first, with_packages, yaml_value
from idunno.plugins.runtimes.interface import Found, InvalidArgument, Kind, finding
from idunno.plugins.runtimes.registry import FOLDER_MARKERS

DESCRIPTION: Final = FOLDER_MARKERS["mlflow"]
OLD_MLFLOW: Final = re.compile(r"(wheels/)?mlflow([-_]skinny)?(\[.*\])?( *== *|-)(1|2\.\d|2\.1[0-5])\b")
"""Before 2.16, MLflow imports pkg_resources without declaring it. setuptools 82 has removed it."""


def find(path: Path, api: str) -> Found | None:
    folder = path.parent if path.name == DESCRIPTION else path
    below = [*folder.glob(f"*/{DESCRIPTION}"), *folder.glob(f"artifacts/*/{DESCRIPTION}")]
    if not (folder / DESCRIPTION).is_file():
        if len(below) != 1 or any(folder.glob("*.py")) or any(folder.glob("**/*.onnx")):
            return None
        folder = below[0].parent  # of a run, or of a logged model
    config = (folder / DESCRIPTION).read_bytes()
    loader = yaml_value(config, "loader_module")
    if loader in ("mlflow.onnx", "mlflow.spark") and path == folder:
        return None
    if not loader:
        raise InvalidArgument(f"{folder / DESCRIPTION} has no flavour python_function: {finding.BY_CODE}")
    files, needed = finding.files_in(folder), requirements(folder)
    if (folder / finding.REQUIREMENTS).is_file() and needed != finding.lines_of(
        (folder / finding.REQUIREMENTS).read_bytes()
    ):
        files = with_packages(files, needed)
    return Found(files, requirements=needed)


def requirements(folder: Path) -> list[str]:
    """Those of requirements.txt. Folders from before MLflow 1.18 have them only in conda.yaml."""
    if (folder / finding.REQUIREMENTS).is_file():
        lines = finding.lines_in(folder / finding.REQUIREMENTS)
    else:
        conda = (folder / "conda.yaml").read_bytes() if (folder / "conda.yaml").is_file() else b""
        named = re.findall(r"- +(\S.*)", first(rb"- pip:\s*\n((?: +- .*\n?)+)", conda))
        version = yaml_value((folder / DESCRIPTION).read_bytes(), "mlflow_version")
        lines = finding.merged([line.strip() for line in named], [finding.pinned("mlflow", version)])
    return finding.merged(lines, ["setuptools<82"]) if any(map(OLD_MLFLOW.match, lines)) else lines


def _opens(files: Mapping[str, Path]) -> list[str]:
    """MLflow's own flavours name their file, or keep their data in folders."""
    is_built_in = yaml_value(files[DESCRIPTION].read_bytes(), "loader_module").startswith("mlflow.")
    return [name for name in files if name == DESCRIPTION or "/" in name or name.endswith(".py") or not is_built_in]


KIND: Final = Kind("mlflow", find, "idunno.plugins.runtimes.mlflow.load:load", opens=_opens)
