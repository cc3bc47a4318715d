# The sandboxed process that finds the model written by a script, and copies its files into
# `model/`.
#
# Why: the script may have left symlinks or malicious files. In the sandbox they are harmless, and
# the node reads only what this process writes.
from __future__ import annotations

import os
import shutil
import sys
from pathlib import Path
from typing import Final

from idunno.base.errors import InvalidArgument
from idunno.models.columns import listed
from idunno.models.kinds import WITH_OWN_STEPS, FoundModel, find_model, kind
from idunno.models.kinds.contents import is_misnamed
from idunno.models.kinds.files import model_file
from idunno.models.kinds.interface import ModelFile
from idunno.models.kinds.usage import refuse_steps

FOLDER: Final = "model"
KIND: Final = "kind"
"""The file with the name of the model's kind."""


def main() -> None:
    model, work, given = sys.argv[1], Path(sys.argv[2]), Path(sys.argv[3])
    try:
        found = written_model(model, work, given, *sys.argv[5:7])
        if found.conversion is not None:
            raise InvalidArgument(
                f"{model} is served only after {found.conversion.why}, which a training cannot do: have the script "
                "write an ONNX file or a model.py, or run it yourself and deploy its folder"
            )
        for file in [*own_modules(found, given, sys.argv[4]), *found.files]:
            target = Path(FOLDER, file.name)
            target.parent.mkdir(parents=True, exist_ok=True)
            if file.path is None:
                target.write_bytes(file.content)
            else:
                shutil.copyfile(file.path, target)
        Path(KIND).write_text(found.runtime, encoding="utf-8")
    except (InvalidArgument, OSError) as error:
        sys.exit(f"ERROR: {str(error).replace(f'{work}/', '')}")


def written_model(model: str, work: Path, given: Path, serving_kind: str = "", api: str = "") -> FoundModel:
    """The file or folder that the script wrote below `work` and named after the model, with or
    without a suffix. It gets `api` if it is of the serving kind. Raises InvalidArgument."""
    written = [path for path in sorted(work.rglob("*")) if _is_written(path, given / path.relative_to(work))]
    found: dict[Path, FoundModel] = {}
    refusals = []
    for path in (path for path in written if model in (path.name, path.stem)):
        try:
            found[path] = find_model(path)
        except InvalidArgument as error:
            refusals.append(str(error))

    def rank(path: Path) -> tuple[bool, int, bool]:
        return is_misnamed(path), len(path.parts), path.name != model

    best = [path for path in found if rank(path) == min(map(rank, found))]
    if len(best) == 1:
        if (one := found[best[0]]).runtime not in WITH_OWN_STEPS:
            used = {file.path for file in one.files if file.path}
            others = {path.name: path for path in written if path.is_file() and path not in used}
            refuse_steps(best[0].name, used, others, "have the script write no other")
        return find_model(best[0], api) if api and one.runtime == serving_kind else one
    if best:
        raise InvalidArgument(
            f"{listed([str(path.relative_to(work)) for path in best])} could each be the model: write only one"
        )
    names = listed([str(path.relative_to(work)) for path in written if path.is_file()]) or "nothing"
    raise InvalidArgument(
        refusals[0] if refusals else f"it wrote {names}: it must write a file or folder named {model}, with any suffix"
    )


def own_modules(found: FoundModel, given: Path, script: str) -> list[ModelFile]:
    """The modules that the script was given. A pickle only names the steps that they define."""
    paths = [path for path in sorted(given.rglob("*.py")) if path != given / script and path.is_file()]
    of = kind(found.runtime)
    return [model_file(path, str(path.relative_to(given))) for path in paths if of.runs_code and of.select is None]


def _is_written(path: Path, original: Path) -> bool:
    if "__pycache__" in path.parts or not os.path.exists(path):
        return False
    if path.is_dir():
        return not original.exists() or any(_is_written(one, original / one.name) for one in path.iterdir())
    return not original.exists() or original.stat().st_mtime_ns != path.stat().st_mtime_ns
