# The packages that a model needs, according to its own files.
#
# Rule 1: a library is pinned to the version that saved the model, if the file records it. Another
#         version may load the model and predict differently.
# Rule 2: an empty requirements.txt selects the nodes' own packages, and nothing is added to it.
from __future__ import annotations

import re
from collections.abc import Iterable, Sequence
from typing import Final

from idunno.models.kinds.files import REQUIREMENTS, made_file
from idunno.models.kinds.interface import ModelFile

_PLAIN_PC: Final = 'platform_machine == "x86_64" and sys_platform == "linux"'
_OTHER: Final = 'platform_machine != "x86_64" or sys_platform != "linux"'


def pinned(name: str, version: str) -> str:
    """`version`: "" if unknown. A local suffix such as +cpu is dropped: no index has it."""
    release = re.match(r"\d+(\.\d+)+(rc\d+|\.post\d+)?(?=$|\+)", version)
    return f"{name}=={release[0]}" if release else name


def without_gpu(requirement: str) -> list[str]:
    """XGBoost or TensorFlow without some 100 MB of GPU code, where such a build exists."""
    name = name_of(requirement)
    return [f"{requirement.replace(name, f'{name}-cpu', 1)} ; {_PLAIN_PC}", f"{requirement} ; {_OTHER}"]


def name_of(requirement: str) -> str:
    return re.sub(r"[_.]", "-", re.split(r"[^\w.-]", requirement, maxsplit=1)[0].lower())


def lines_of(content: bytes) -> list[str]:
    """The lines of a requirements.txt, without comments."""
    text = content.decode("utf-16" if content[:2] in (b"\xff\xfe", b"\xfe\xff") else "utf-8-sig", "replace")
    lines = (re.sub(r"(^|\s)#.*", "", line).strip() for line in re.sub(r"\\\r?\n", " ", text).splitlines())
    return list(filter(None, lines))


def merged(own: Sequence[str], needed: Iterable[str]) -> list[str]:
    """`own`, and those of `needed` that it does not name."""
    named = {name_of(line).removesuffix("-cpu") for line in own}
    return [*own, *(line for line in needed if name_of(line).removesuffix("-cpu") not in named)]


def with_packages(files: Sequence[ModelFile], needed: Sequence[str], without: str = "") -> list[ModelFile]:
    """The files, with `needed` (what the model's former server provided) added to requirements.txt,
    and the package `without` removed."""
    own = next((file.path for file in files if file.name == REQUIREMENTS), None)
    lines = [] if own is None else lines_of(own.read_bytes())
    if own is not None and not lines:
        return list(files)
    text = "".join(f"{line}\n" for line in merged([line for line in lines if name_of(line) != without], needed))
    return [*(file for file in files if file.name != REQUIREMENTS), made_file(REQUIREMENTS, text.encode())]
