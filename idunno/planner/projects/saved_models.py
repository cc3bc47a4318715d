"""Finds the model of a project that has no app, and tells idunno's model.py from a project's."""

from __future__ import annotations

import ast
import platform
import posixpath
import re
from dataclasses import replace
from pathlib import Path
from typing import Final

from idunno.base.errors import InvalidArgument
from idunno.base.text import some_of
from idunno.models import model_toml
from idunno.models.findings import Finding, Gain, Kind, Refusal, Remedy
from idunno.models.kinds import FoundModel, find_model
from idunno.models.kinds.contents import head
from idunno.models.kinds.files import model_file, toml_files, unused_list_note
from idunno.models.kinds.interface import EXPECT
from idunno.models.kinds.repositories import CONFIG, Choices
from idunno.models.kinds.unknown import NoSingleModel
from idunno.models.kinds.usage import is_model_file, is_step, used_files
from idunno.planner.projects import own_servers
from idunno.planner.projects.drafts import draft_advice
from idunno.planner.projects.folder import TESTS, TEXT_BYTES_MAX, Folder, joined, parents
from idunno.planner.runs.options import ProjectOptions

SHOWN_MAX: Final = 12
BARE: Final = ("sklearn", "xgboost", "lightgbm", "catboost", "pytorch", "onnx", "keras")
"""The kinds that serve one file of a folder."""
_OF_A_FOLDER: Final = ("MLmodel", "saved_model.pb", "model-settings.json", "bento.yaml")
_MAKES_APP: Final = re.compile(r"(?m)^[ \t]*[\w.]+ *= *[\w.]*(Flask|FastAPI)\(")
_NO_API: Final = re.compile(r"(?m)^(?:import|from) (streamlit|gradio|tornado|aiohttp|bentoml|litserve)\b")


def only_model(
    folder: Folder, error: InvalidArgument, api: str, choices: Choices, options: ProjectOptions
) -> FoundModel:
    """The one model below a folder that `find_model` has refused with `error`. Raises
    InvalidArgument, OSError."""
    models, root = _models(folder), folder.root
    if "" in models or is_meant_as_model(folder) or not isinstance(error, NoSingleModel):
        raise error
    folder.check_complete()
    if not (api or choices) and (unusable := unusable_apps(folder)):
        gain = unusable[0].remedy.container or Gain.OWN_SERVER
        raise Refusal.outside_container(Gain(gain), f"{root} cannot be served as it is: {unusable[0]}")
    draft = draft_advice(root, folder.files)
    if len(models) > 1:
        raise _several_models(folder, models, draft, options)
    if draft or not models:
        why = [] if models else _why_none(folder, has_draft=bool(draft))
        if draft:
            why.append(Finding.plain(draft))
        if not why:
            raise error
        text = f"{root} cannot be served as it is: {'; '.join(map(str, why))}"
        raise Refusal(text, Finding.outside_container(Gain.OWN_SERVER, text), *why)
    found = find_model(root / models[0], api, choices)
    files = {file.name: file for file in (*toml_files(root / model_toml.NAME), *found.files)}
    sources = {name: path for name, path in folder.files.items() if name.endswith(".py") or name == models[0]}
    # A pickle may need the classes of the project.
    files |= {name: model_file(sources[name], name) for name in used_files(sources, models, set(sources))[1:]}
    sent = {file.path for file in files.values()}
    left_out = {name: "not part of the model" for name, path in folder.files.items() if path not in sent}
    of_single_file = unused_list_note(root / models[0])  # discovery does read that list
    notes = [f"serving the model {models[0]}", *(note for note in found.notes if note != of_single_file)]
    scripts = [name for name in left_out if name.endswith(".py")]
    findings = unserved_servers(folder)
    if scripts:
        text = f"{models[0]} is served without any preprocessing in {some_of(scripts, 3)}: {EXPECT}"
        findings.append(Finding.outside_container(Gain.OWN_IMAGE, text, kind=Kind.OWN_SERVER))
    return replace(found, files=list(files.values()), notes=notes, left_out=left_out, findings=findings)


def _several_models(folder: Folder, models: list[str], draft: str, options: ProjectOptions) -> Refusal:
    steps = [one for one in models if one in folder.files and is_step(folder.files[one])]
    alone = [one for one in models if one not in steps] or models
    offers = tuple(replace(options, path=posixpath.join(options.path, one)).offer() for one in alone[:SHOWN_MAX])
    how = "deploy one of these files, or chain them in a model.py"
    if alone != models:
        how = f"chain them in a model.py (`idunno docs scripts`). Only if the model does not need {some_of(steps)}:"
    text = f"{folder.root} has {len(models)} models, {some_of(models)}: {how}"
    finding = Finding(Kind.OTHER, "", text, Remedy(container=Gain.OWN_SERVER), offers=offers)
    return Refusal(f"{finding}\n\n{draft}".rstrip(), finding)


def _models(folder: Folder) -> list[str]:
    """The model files, and the folders that are one model."""
    names = [name for name in folder.files if not TESTS.search(name)]
    files = [name for name in names if is_model_file(folder.files[name])]
    weights = (name for name in names if name.endswith((".safetensors", "pytorch_model.bin")))
    whole = {posixpath.dirname(name) for name in names if posixpath.basename(name) in _OF_A_FOLDER}
    whole |= {one for one in map(posixpath.dirname, weights) if joined(one, CONFIG) in folder.files}
    return sorted({*whole, *(name for name in files if whole.isdisjoint(parents(name)))})


def _why_none(folder: Folder, *, has_draft: bool) -> list[Finding]:
    """What a folder with sources lacks."""
    texts = {name: folder.text(name) for name in folder.files if name.endswith(".py") and not TESTS.search(name)}
    why = [Finding.plain("it has no ASGI or WSGI app, no model file, and no model.py with a function predict(batch)")]
    servers = [f"{name} uses {used[1]}" for name in texts if (used := _NO_API.search(texts[name]))]
    why += [Finding(Kind.OWN_SERVER, "", f"{one}, which the sandbox does not run") for one in servers[:1]]
    why = why if texts and not has_draft else []
    if trainers := [name for name, text in texts.items() if re.search(r"(?<!json)\.(dump|save_model|save)\(", text)]:
        why.append(Finding.plain(f"to get a model file, first run the script that saves one ({some_of(trainers, 3)})"))
    return why


def unusable_apps(folder: Folder) -> list[Finding]:
    """For a project in which no app was found: why a module that seems to have one does not."""
    names = (name for name in folder.files if name.endswith(".py") and not TESTS.search(name))
    name = next((name for name in names if _MAKES_APP.search(folder.text(name))), "")
    if not name:
        return []
    if name in folder.invalid:
        text = f"its web app {name} is not valid Python {platform.python_version()}: {folder.invalid[name]}"
        return [
            Finding.outside_container(
                Gain.PYTHON, f"{text}; if it is for a newer Python, run idunno's client on that one"
            )
        ]
    text = (
        f"{name} makes its web app only as a script, or from arguments: make it a global variable, or name its "
        "factory's call, as in `--web 'MODULE:create_app(\"production\")'`"
    )
    return [Finding.plain(text)]


def unserved_servers(folder: Folder) -> list[Finding]:
    """For a folder whose model file is served: the warning on the script that its owner runs."""
    servers = own_servers.likeliest(folder, own_servers.servers_in(folder))
    return [_unserved(*one) for one in servers[:1]]


def unserved_script(module: Path) -> list[Finding]:
    """The same warning, for a module that is deployed as a model."""
    text = head(module, TEXT_BYTES_MAX).decode(errors="replace")
    library = own_servers.library_in(text, lambda: text)
    return [_unserved(module.name, library)] if library else []


def _unserved(script: str, library: str) -> Finding:
    text = f"{script} starts its own server with {library}, which the sandbox does not run"
    return Finding.outside_container(Gain.OWN_SERVER, text, kind=Kind.OWN_SERVER)


def is_meant_as_model(folder: Folder) -> bool:
    """Whether it has a model.py for idunno. A typo in that must not make the folder an app."""
    is_broken = "model.py" in folder.files and not folder.tree("model.py").body
    return is_broken and bool(re.search(r"(?m)^(async )?def (predict|load|stream)\b", folder.text("model.py")))


def lacks_predict(tree: ast.Module) -> bool:
    """Whether the module's `predict` certainly takes no batch, as runtimes/python/load.py finds."""
    functions = {node.name: node for node in tree.body if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef)}
    if (predict := functions.get("predict")) is None or predict.args.vararg or predict.args.kwonlyargs:
        return False
    is_assigned = any(
        isinstance(n, ast.Name) and n.id == "predict" and isinstance(n.ctx, ast.Store) for n in ast.walk(tree)
    )
    if is_assigned or any(not re.match(r"\w+\.(route|get|post)\(", ast.unparse(one)) for one in predict.decorator_list):
        return False  # the signature may be another
    arguments = [*predict.args.posonlyargs, *predict.args.args]
    required = arguments[: len(arguments) - len(predict.args.defaults)]
    if len(required) != 1:
        return len(required) != 2
    annotation = ast.unparse(required[0].annotation or ast.Name("Any"))
    classes = {node.name for node in tree.body if isinstance(node, ast.ClassDef)}
    is_class = annotation in {*classes, "str", "dict", "int", "float", "bytes"} or bool(predict.decorator_list)
    return is_class and not re.search("(?i)list|array|frame|any|object|sequence|iterable", annotation)
