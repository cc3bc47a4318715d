"""Finds the scripts that bring their own server, such as Gradio's. Only a container runs them."""

from __future__ import annotations

import ast
import posixpath
import re
from collections.abc import Callable, Iterator, Sequence
from typing import Final, NamedTuple

from idunno.models.projects.apps import APPS_MAX, ASIDE
from idunno.models.projects.folder import TESTS, Folder
from idunno.models.projects.readme import is_run_by_readme

_SIGNS: Final = {
    "bentoml": r"^@(bentoml\.)?service\b|\bbentoml\.(legacy\.)?Service\(",
    "litserve": r"\bLitServer\(",
    "gradio": r"\.launch\(|^(demo\s*=|with .* as demo:)",
    "streamlit": r"\b(st|streamlit)\.(?!cache|secrets|session_state)\w",
    "aiohttp": r"\brun_app\(|\bTCPSite\(",
    "tornado": r"\.listen\(",
    "dash": r"\.run(_server)?\(",
    "cherrypy": r"\bquickstart\(|\bengine\.start\(",
    "http.server": r"\.serve_forever\b",
}
"""By library: the code that starts its server. Patterns also read the code of a newer Python."""
_USUAL_NAME: Final = re.compile(r"(?i)(.*/)?((streamlit_|gradio_)?app|main|home|server|service)\.py")


class OwnServer(NamedTuple):
    """A script, and the library whose server it starts."""

    file: str
    library: str


def servers_in(folder: Folder) -> list[OwnServer]:
    names = (name for name in folder.files if name.endswith(".py") and not TESTS.search(name))
    return [one for name in names for one in _server_of(folder, name)][:APPS_MAX]


def likeliest(folder: Folder, servers: Sequence[OwnServer]) -> list[OwnServer]:
    """The servers between which nothing decides."""
    imported = {name for one in servers for name in folder.imported(one.file)[0][1:]}
    signs: list[Callable[[OwnServer], object]] = [
        lambda one: not ASIDE.search(one.file),
        lambda one: one.file not in imported and "/pages/" not in f"/{one.file}",
        lambda one: one.library not in ("gradio", "streamlit"),  # beside an API, these are its clients
        lambda one: not _only_defines(folder.tree(one.file)),
        lambda one: is_run_by_readme(folder, one.file),
        lambda one: not posixpath.dirname(one.file),
        lambda one: _USUAL_NAME.fullmatch(one.file),
    ]
    for sign in signs:
        servers = list(filter(sign, servers)) or servers
    return list(servers)


def _only_defines(tree: ast.Module) -> bool:
    """Whether it is a helper, whose functions nothing calls. BentoML's services are classes."""
    statements = tree.body[1:] if ast.get_docstring(tree) else tree.body
    return bool(statements) and all(
        isinstance(one, ast.Import | ast.ImportFrom | ast.FunctionDef) for one in statements
    )


def library_in(text: str, with_imported: Callable[[], str]) -> str:
    """The library whose server a module starts, or "". `with_imported` also reads the modules that
    it imports, where Gradio's interface is often built."""
    code = re.sub(r"(?m)^[ \t]*#.*", "", text)
    for library, sign in _SIGNS.items():
        if re.search(sign, code, re.MULTILINE):
            imports = rf"(?m)^[ \t]*(from |import (.*, *)?){re.escape(library)}\b"
            if re.search(imports, with_imported() if library == "gradio" else code):
                return library
    return ""


def _server_of(folder: Folder, name: str) -> Iterator[OwnServer]:
    if library := library_in(folder.text(name), lambda: "\n".join(map(folder.text, folder.imported(name)[0]))):
        yield OwnServer(name, library)
