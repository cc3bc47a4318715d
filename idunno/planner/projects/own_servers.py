"""Finds the scripts that bring their own server, such as Gradio's. Only a container runs them."""

from __future__ import annotations

import ast
import posixpath
import re
from collections.abc import Callable, Iterator, Sequence
from typing import Final, NamedTuple

from idunno.models.kinds.syntax_trees import walk
from idunno.planner.projects.apps import APPS_MAX, ASIDE
from idunno.planner.projects.folder import TESTS, Folder, joined
from idunno.planner.projects.readme import is_run_by_readme
from idunno.planner.projects.survey import per_folder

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


@per_folder
def servers_in(folder: Folder) -> list[OwnServer]:
    names = [name for name in folder.files if name.endswith(".py") and not TESTS.search(name)]
    servers = [one for name in names for one in _server_of(folder, name)][:APPS_MAX]
    if servers and all(_only_defines(folder, one) for one in servers):
        return list(_scripts_of(folder, names, servers))[:APPS_MAX] or servers
    return servers


def _scripts_of(folder: Folder, names: Sequence[str], helpers: Sequence[OwnServer]) -> Iterator[OwnServer]:
    """The scripts that start a server in another module's function or class."""
    for name in names:
        modules = folder.imported(name)[0][1:]
        library = next((one.library for one in helpers if one.file in modules), "")
        if library and isinstance(folder.tree(name).body[-1], ast.If | ast.Expr):
            yield OwnServer(name, library)


def likeliest(folder: Folder, servers: Sequence[OwnServer]) -> list[OwnServer]:
    """The servers between which nothing decides."""
    imported = {name for one in servers for name in folder.imported(one.file)[0][1:]}
    menus = [one.file for one in servers if ".navigation(" in folder.text(one.file)]
    imported.update(name for menu in menus for name in with_pages(folder, [menu])[1:])
    signs: list[Callable[[OwnServer], object]] = [
        lambda one: not ASIDE.search(one.file),
        lambda one: one.file not in imported and "/pages/" not in f"/{one.file}",
        lambda one: one.library not in ("gradio", "streamlit"),  # beside an API, these are its clients
        lambda one: not _only_defines(folder, one),
        lambda one: is_run_by_readme(folder, one.file),
        lambda one: not posixpath.dirname(one.file),
        lambda one: _USUAL_NAME.fullmatch(one.file),
    ]
    for sign in signs:
        servers = list(filter(sign, servers)) or servers
    return list(servers)


def _only_defines(folder: Folder, server: OwnServer) -> bool:
    """Whether the server is in a function or class that its module does not call."""
    body = folder.tree(server.file).body
    definitions = [one for one in body if isinstance(one, ast.FunctionDef | ast.AsyncFunctionDef | ast.ClassDef)]
    if not definitions or server.library == "bentoml":  # whose services are classes
        return False
    rest = ast.Module([one for one in body if one not in definitions], [])
    used = {node.id for node in walk(rest) if isinstance(node, ast.Name)}
    is_started = re.search(_SIGNS[server.library], ast.unparse(rest), re.MULTILINE)
    return not is_started and used.isdisjoint(one.name for one in definitions)


def with_pages(folder: Folder, modules: Sequence[str]) -> list[str]:
    """The modules of a Streamlit app, with its other pages and what those import."""
    if not modules:
        return []
    place = posixpath.dirname(modules[0])
    named = re.findall(r"""\bPage\(\s*(?:page *= *)?["']([^"']+)""", "\n".join(map(folder.text, modules)))
    starts = (f"{joined(place, 'pages')}/", *(joined(place, name) for name in named))
    pages = [name for name in folder.files if name.startswith(starts) and name.endswith(".py")]
    return list(dict.fromkeys([*modules, *(name for page in pages for name in folder.imported(page)[0])]))


def library_in(text: str, with_imported: Callable[[], str]) -> str:
    """The library whose server a module starts, or "". `with_imported` also reads the modules that
    it imports, where Gradio's interface is often built."""
    may_launch = ".launch(" in text or "demo" in text
    libraries = [one for one in _SIGNS if (may_launch if one == "gradio" else one in text)]
    code = re.sub(r"(?m)^[ \t]*#.*", "", text) if libraries else ""
    for library in libraries:
        if re.search(_SIGNS[library], code, re.MULTILINE):
            imports = rf"(?m)^[ \t]*(from |import (.*, *)?){re.escape(library)}\b"
            if re.search(imports, with_imported() if library == "gradio" else code):
                return library
    return ""


def _server_of(folder: Folder, name: str) -> Iterator[OwnServer]:
    if library := library_in(folder.text(name), lambda: "\n".join(map(folder.text, folder.imported(name)[0]))):
        yield OwnServer(name, library)
