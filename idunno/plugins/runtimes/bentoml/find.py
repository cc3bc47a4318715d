# Recognises saved bundles of BentoML 0.x, and bentos of BentoML 1.
#
# Rule 1: BentoML 0.x cannot be imported by today's Python, so a bundle runs without it.
# Rule 2: a bento in BentoML's store lacks its models. They are taken from the store beside it.
from __future__ import annotations

import re
import tarfile
from collections.abc import Mapping
from dataclasses import replace
from pathlib import Path
from typing import Final

from idunno.plugins.runtimes.common.files import MEMBER_BYTES_MAX, first, with_packages, yaml_value
from idunno.plugins.runtimes.interface import Found, InvalidArgument, Kind, ModelFile, finding

BUNDLE: Final = "bentoml.yml"
BENTO: Final = "bento.yaml"
PACKAGE_LISTS: Final = ("env/python/requirements.lock.txt", "env/python/requirements.txt")
"""A bento's requirements files. The first that exists is used."""


def find(path: Path, api: str) -> Found | None:
    if (path / BUNDLE).is_file():
        return _bundle(path, api)
    if (path / BENTO).is_file():
        texts = {name: (path / name).read_bytes() for name in (BENTO, *PACKAGE_LISTS) if (path / name).is_file()}
        found = Found([*finding.files_in(path), *_models(path, texts[BENTO])])
    elif (archive := finding.only_file(path, lambda one: one.suffix.lower() == ".bento")) is not None:
        found, texts = finding.found_file(path, archive), _texts(archive)
    elif (path / "bentofile.yaml").is_file() and not any(path.glob("*.onnx")) and not (path / "model.py").exists():
        raise finding.needs_own_server(f"{path} is a BentoML project: run `bentoml build`, and deploy the bento")
    else:
        return None
    own = finding.lines_of(next((texts[name] for name in PACKAGE_LISTS if name in texts), b""))
    own = [line for line in own if not line.startswith("--")]  # where the builder found them
    needed = finding.merged(own, [finding.pinned("bentoml", yaml_value(texts[BENTO], "bentoml_version"))])
    return replace(found, api=api, requirements=needed)


def _bundle(folder: Path, api: str) -> Found:
    config = (folder / BUNDLE).read_bytes()
    apis = re.findall(r"^ {0,4}- name: (\S+)", first(rb"^apis:\s*\n((?:[ -].*\n|\s*\n)+)", config), re.MULTILINE)
    if api not in apis and (api or len(apis) != 1):
        raise InvalidArgument(f"{folder} has the entry points {', '.join(apis) or 'none'}: select one with --api")
    files = with_packages(finding.files_in(folder), ["pandas", "joblib", "cloudpickle"], without="bentoml")
    return Found(files, api=api or apis[0])


def _models(bento: Path, config: bytes) -> list[ModelFile]:
    """The models that the bento names in its store. A folder elsewhere has none: it may be an
    upload, and must not get access to its neighbours on a node."""
    files: list[ModelFile] = []
    bentos = bento.resolve().parent.parent
    for name, version in sorted(set(re.findall(r"\btag: ([\w.-]+):(\w[\w.-]*)\s", config.decode(errors="replace")))):
        place = f"models/{name}/{version}"
        stored = bentos.parent / place
        if (bento / place).is_dir():
            continue
        if bentos.name != "bentos" or not stored.is_dir():
            raise InvalidArgument(f"{bento} lacks the model {name}:{version}: deploy the file of `bentoml export`")
        files += finding.files_in(stored, f"{place}/")
    return files


def _texts(archive: Path) -> dict[str, bytes]:
    found = {}
    try:
        with finding.readable(archive), tarfile.open(archive) as tar:
            for member in tar:
                name = member.name.removeprefix("./")
                if name in (BENTO, *PACKAGE_LISTS) and member.isfile() and (file := tar.extractfile(member)):
                    found[name] = file.read(MEMBER_BYTES_MAX)
    except tarfile.TarError:
        found = {}
    if BENTO not in found:
        raise InvalidArgument(f"{archive} is not a complete bento: create it again with `bentoml export`")
    return found


def _opens(files: Mapping[str, Path]) -> list[str]:
    """BentoML has packed what is in the folders."""
    return [name for name in files if "/" in name]


KIND: Final = Kind("bentoml", find, "idunno.plugins.runtimes.bentoml.load:load", opens=_opens)
