# Recognises TorchServe model archives, as files or extracted.
from __future__ import annotations

import json
import re
from collections.abc import Mapping
from dataclasses import replace
from pathlib import Path
from typing import Final

from idunno.plugins.runtimes.common.files import members, only_of_format, with_packages
from idunno.plugins.runtimes.interface import Found, InvalidArgument, Kind
from idunno.plugins.runtimes.interface.finding import REQUIREMENTS, files_in, found_file, lines_of, merged
from idunno.plugins.runtimes.pytorch.find import LARGE, TORCH_FOR_SCRIPTS

MANIFEST: Final = "MAR-INF/MANIFEST.json"
PREINSTALLED: Final = {
    "torchvision": rb"torchvision|vision_handler|image_classifier|image_segmenter|object_detector",
    "captum": rb"(import|from) captum",
}
"""What TorchServe's Docker images provide besides PyTorch, and patterns of code that needs it."""


def find(path: Path, api: str) -> Found | None:
    if (path / MANIFEST).is_file():
        found = Found(files_in(path))
        texts = {file.name: file.path.read_bytes() for file in found.files if file.path and _is_text(file.name)}
    elif (archive := only_of_format(path, ".mar")) is not None:
        found, texts = found_file(path, archive), members(archive, _TEXTS)
    else:
        return None
    try:
        model = json.loads(texts[MANIFEST])["model"]
        code = b"\n".join([model["handler"].encode(), *(text for name, text in texts.items() if name.endswith(".py"))])
    except (ValueError, KeyError, TypeError, AttributeError):
        raise InvalidArgument(f"{path} has no {MANIFEST} with a handler: make it with torch-model-archiver") from None
    brought = ["torchserve", TORCH_FOR_SCRIPTS, "pyyaml"]  # its handlers load TorchScript
    brought += [name for name, sign in PREINSTALLED.items() if re.search(sign, code)]
    needed = merged(lines_of(texts.get(model.get("requirementsFile", ""), b"")), brought)
    notes = [] if any(file.name == REQUIREMENTS for file in found.files) else [LARGE]
    return replace(found, files=with_packages(found.files, needed), notes=[*found.notes, *notes])


_TEXTS: Final = rf"{MANIFEST}|.*\.py|[^/]*\.txt"


def _is_text(name: str) -> bool:
    return re.fullmatch(_TEXTS, name) is not None


def _opens(files: Mapping[str, Path]) -> list[str]:
    return [name for name in files if name == MANIFEST or name.endswith((".py", ".yaml"))]


KIND: Final = Kind("torchserve", find, "idunno.plugins.runtimes.torchserve.load:load", opens=_opens)
