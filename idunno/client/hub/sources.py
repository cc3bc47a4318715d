# How users name a model on the Hugging Face Hub (docs/reference/hub-sources.md).
#
# Rule 1: only a string with a prefix names the hub. A Path never does, so nothing that a gateway or
#         a watched folder deploys makes a node download, and neither does a misspelt path.
from __future__ import annotations

import os
import re
from dataclasses import dataclass, replace
from typing import Final
from urllib.parse import unquote

from idunno.base.errors import InvalidArgument
from idunno.models.kinds.repositories import Choices

PREFIX: Final = "hf:"
COMMIT: Final = re.compile(r"[0-9a-f]{40}")
_URL: Final = re.compile(r"(?:https?://)?(?:www\.)?(?:huggingface|hf)\.co/([^?#]*).*", re.IGNORECASE | re.DOTALL)
_PAGE: Final = re.compile(r"(.+?)/(tree|commit|blob|resolve)/([^/]+)(/.+)?")
_PART: Final = r"\w(?:[\w.-]{0,94}\w)?"
_SOURCE: Final = re.compile(
    rf"(?P<repository>{_PART}(?:/{_PART})?)(?::(?P<before>[\w.-]+))?(?:@(?P<revision>\w[\w./+-]{{0,200}}))?(?::(?P<after>[\w.-]+))?",
    re.ASCII,
)


@dataclass(frozen=True, slots=True)
class Source:
    repository: str
    revision: str = ""
    """A branch, tag or commit; "": the main branch."""
    quantize: str = ""
    """What follows a colon, as llama.cpp and Ollama write it."""

    def __str__(self) -> str:
        return f"{PREFIX}{self.repository}{self.revision and f'@{self.revision}'}"

    def added_to(self, choices: Choices) -> Choices:
        """Raises InvalidArgument."""
        if self.quantize and choices.quantize and self.quantize.lower() != choices.quantize.lower():
            raise InvalidArgument(f"both {self.quantize} and {choices.quantize} are given for {self}: choose one")
        return replace(choices, quantize=choices.quantize or self.quantize)


def source_of(path: str | os.PathLike[str]) -> Source | None:
    """None for a local path. Raises InvalidArgument."""
    if not isinstance(path, str) or os.path.exists(path):
        return None
    if url := _URL.fullmatch(path):
        text = unquote(_without_page(url[1].rstrip("/")))
    elif path.startswith(PREFIX):
        text = path.removeprefix(PREFIX).removeprefix("//").rstrip("/")
    else:
        return None
    found = _SOURCE.fullmatch(text)
    if found is None or ".." in text or "--" in found["repository"] or (found["before"] and found["after"]):
        raise InvalidArgument(
            f"{path[:200]!r} does not name a model on the hub: write hf:ORG/NAME or hf:ORG/NAME@REVISION"
        )
    quantize = found["before"] or found["after"] or ""
    return Source(found["repository"], found["revision"] or "", "" if quantize == "latest" else quantize)


def _without_page(path: str) -> str:
    """ORG/NAME@REVISION for the path of a page that shows a revision."""
    page = _PAGE.fullmatch(path)
    if page is None:
        return path
    if page[4]:
        raise InvalidArgument(
            f"the address names {page[4][1:200]!r}, but a whole repository is deployed: write hf:{page[1][:200]}, and "
            "for a GGUF file add its type, as in :Q4_K_M"
        )
    return f"{page[1]}@{page[3]}"


def suggestion(path: str | os.PathLike[str]) -> str:
    """For a missing path that looks like a name on the hub; "" for any other."""
    is_name = isinstance(path, str) and "/" in path and _SOURCE.fullmatch(path) is not None
    return f"if it is on the Hugging Face Hub, write {PREFIX}{path}" if is_name and not _begins_here(str(path)) else ""


def _begins_here(path: str) -> bool:
    return os.path.lexists(path.partition("/")[0])
