"""Writes a first model.py for a project of another server, or for a transformer beside its model.

Nothing is imported or unpickled. The drafts are the recipes of `idunno docs scripts`.
"""

from __future__ import annotations

import ast
import json
import re
from collections.abc import Iterable, Mapping
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path, PurePosixPath
from textwrap import indent
from typing import Final

from idunno.models.kinds.contents import head, is_pickle
from idunno.models.kinds.releases import saved_releases
from idunno.models.kinds.usage import is_model_file, signs_in

SCRIPT_BYTES_MAX: Final = 256 * 1024
PICKLES_MAX: Final = 8
"""Each is read whole, and among more a pair would be a wild guess."""
_IMPORTS: Final = {
    **{name: f"import {name}" for name in ("inspect", "json", "os", "sys", "cog", "joblib")},
    "np": "import numpy as np",
    "pd": "import pandas as pd",
}


@dataclass(frozen=True, slots=True)
class _Draft:
    """What was found, in words, and the bodies of `load` and `predict`."""

    found: str
    load: list[str]
    predict: list[str]
    model: str = "model"
    batch: str = "list[dict]"
    packages: tuple[str, ...] = ()

    def code(self) -> str:
        functions = {"load(folder)": self.load, f"predict({self.model}, batch: {self.batch})": self.predict}
        text = "\n\n".join(
            f"{'async ' * any('(await ' in line or ' async for ' in line for line in body)}def {start}:\n"
            + indent("\n".join(body), "    ")
            for start, body in functions.items()
        )
        imports = [line for name, line in _IMPORTS.items() if re.search(rf"[ (]{name}\.", text)]
        return "\n".join([*imports, "", text]).lstrip()


@dataclass(frozen=True, slots=True)
class _Script:
    """A module of the project, and the names of the project's model files."""

    path: PurePosixPath
    tree: ast.Module
    models: list[str]

    def imported(self) -> list[str]:
        """The lines that import it as `script`."""
        stem, parent = self.path.stem, self.path.parent
        line = f"import {stem} as script" if stem.isidentifier() else f"script = __import__({_quoted(stem)})"
        return [f"sys.path.insert(0, {_folder(str(parent))})", line] if parent.name else [line]

    def strings(self) -> list[str]:
        return [one.value for one in ast.walk(self.tree) if isinstance(one, ast.Constant) and type(one.value) is str]

    def model_folder(self) -> str:
        """The code for the folder from which the script's own paths lead to a model file."""
        named = {part for text in self.strings() for part in text.split("/")}
        paths = sorted(map(PurePosixPath, self.models), key=lambda path: (path.name not in named, len(path.parts)))
        folder = paths[0].parent if paths else PurePosixPath()
        while folder.name and folder.name in named:
            folder = folder.parent
        return _folder(str(folder))


def draft_advice(folder: Path, names: Iterable[str]) -> str:
    """A sentence, and after an empty line the code; "" if no draft fits. `names`: the files below
    the folder. Raises OSError."""
    files = {name: folder / name for name in sorted(names) if name.isprintable() and (folder / name).is_file()}
    models = {name: path for name, path in files.items() if is_model_file(path)}
    if (draft := _of_script(files, models) or _two_pickles(models)) is None:
        return ""
    # The project's own model.py must stay importable.
    module = "idunno_model.py" if any(path.name == "model.py" for path in files.values()) else "model.py"
    packages = ", ".join(sorted({*draft.packages, *(release.package for release in saved_releases(models))}))
    return (
        f"{draft.found}: to serve that, save this as {folder / module}, list the packages in requirements.txt beside it"
        f"{packages and f' (at least {packages})'}, and deploy the folder; see `idunno docs scripts`\n\n{draft.code()}\n"
    )


def _of_script(files: Mapping[str, Path], models: Iterable[str]) -> _Draft | None:
    """The draft for the module that is most likely a server's entry script."""
    usual = ("inference", "score", "predict", "run", "server")
    for name in sorted(files, key=lambda name: (files[name].stem not in usual, name.count("/"))):
        source = head(files[name], SCRIPT_BYTES_MAX) if name.endswith(".py") else b""
        if re.search(rb"model_fn|def init\b|\bcog\b|LitAPI", source):
            with suppress(SyntaxError, ValueError, RecursionError, MemoryError):  # no server could run it
                script = _Script(PurePosixPath(name), ast.parse(source), list(models))
                if draft := _sagemaker(script) or _azure(script) or _cog(script) or _litserve(script):
                    return draft
    return None


def _sagemaker(script: _Script) -> _Draft | None:
    functions = _functions(script.tree)
    if "model_fn" not in functions or len(functions["model_fn"].args.args) not in (1, 2):  # TensorFlow's has more
        return None

    def call(name: str, *arguments: str) -> str:
        context = ["None"] * ("context" in _arguments(functions[name]))
        return f"script.{name}({', '.join([*arguments, *context])})"

    def content_type(name: str) -> str:
        """JSON, unless the function, or else its module, names only another type."""
        found = (re.findall(r"'(application/json|text/[\w-]+)'", ast.unparse(one)) for one in (functions[name], tree))
        return _quoted(min(next(filter(None, found), ["application/json"])))

    tree, reader = script.tree, next((name for name in ("transform_fn", "input_fn") if name in functions), "")
    given = content_type(reader) if reader else ""
    body = "row" if "text/" in given else "json.dumps(row)"
    if reader == "transform_fn":
        steps = [f"output = {call(reader, 'model', body, given, given)}"]
    else:
        steps = [
            f"data = {call(reader, body, given) if reader else 'np.array([row])'}",
            f"output = {call('predict_fn', 'data', 'model') if 'predict_fn' in functions else 'model.predict(data)'}",
        ]
    writer = next((name for name in ("transform_fn", "output_fn") if name in functions), "")
    if writer == "output_fn":
        steps.append(f"output = {call(writer, 'output', content_type(writer))}")
    if writer:
        steps.append("output = output[0] if isinstance(output, tuple) else output  # without its content type")
    is_json = writer and "json" in content_type(writer)
    output = "json.loads(output) if isinstance(output, str | bytes) else output" if is_json else "output"
    return _Draft(
        f"{script.path} is a SageMaker script",
        [*script.imported(), f"return script, {call('model_fn', script.model_folder())}"],
        ["script, model = loaded", *_for_each_row(steps, output)],
        "loaded",
        "np.ndarray" if not reader else "list[str]" if body == "row" else "list[dict]",
    )


def _azure(script: _Script) -> _Draft | None:
    functions = _functions(script.tree)
    is_azure = "scor" in script.path.stem or "azureml" in ast.unparse(script.tree).lower()
    if not (is_azure and "init" in functions and "run" in functions):
        return None
    has_schema = any("input_schema" in ast.unparse(one) for one in functions["run"].decorator_list)
    headers = ", request_headers={}" * ("request_headers" in _arguments(functions["run"]))
    variable = f'os.environ["AZUREML_MODEL_DIR"] = {script.model_folder()}'
    return _Draft(
        f"{script.path} is an Azure ML scoring script",
        [variable, *script.imported(), "script.init()", "return script"],
        [f"return [script.run({'**row' if has_schema else 'json.dumps(row)'}{headers}) for row in batch]"],
        "script",
        packages=("inference-schema",) * has_schema,
    )


def _cog(script: _Script) -> _Draft | None:
    found = _subclass(script.tree, "BasePredictor", "BaseRunner", "cog.Predictor")
    methods = _functions(found) if found else {}
    if found is None or (method := methods.get("predict") or methods.get("run")) is None:
        return None
    steps = ["inputs = defaults | row"]
    files = [name for name, type_ in _arguments(method).items() if re.fullmatch(r"(?!.*ist\[).*Path\b.*", type_)]
    if files:
        steps += [
            f"files = {{name: cog.Path.validate(row[name]).convert() for name in {json.dumps(files)} if name in row}}",
            "inputs |= files",
        ]
    returns, output = ast.unparse(method.returns) if method.returns else "", _call("predictor", method, "**inputs")
    steps.append(f"output = {output}")
    if "Path" in returns:
        steps += [
            "paths = output if isinstance(output, list) else [output]",
            "output = [path.read_bytes() for path in paths]",
        ]
    if used := ["*files.values()"] * bool(files) + ["*paths"] * ("Path" in returns):
        steps += [
            f"for path in {{{', '.join(used)}}}:",
            "    if not path.resolve().is_relative_to(os.getcwd()):  # a temporary file",
            "        path.unlink()",
        ]
    setup = [_call("predictor", methods["setup"], "")] if "setup" in methods else []
    return _Draft(
        f"{script.path} is a Cog predictor",
        [*script.imported(), f"predictor = script.{found.name}()", *setup, "return predictor"],
        [
            f"arguments = inspect.signature(predictor.{method.name}).parameters.values()",
            'defaults = {one.name: one.default.default for one in arguments if hasattr(one.default, "default")}',
            *_for_each_row(steps, "output"),
        ],
        "predictor",
        packages=("cog",),
    )


def _litserve(script: _Script) -> _Draft | None:
    found = _subclass(script.tree, "LitAPI")
    if found is None or "predict" not in (methods := _functions(found)):
        return None

    def call(name: str, value: str) -> str:
        if name not in methods:
            return value
        return _call("api", methods[name], value + ", context=context" * ("context" in _arguments(methods[name])))

    request = _arguments(methods.get("decode_request", methods["predict"])).get("request", "")
    is_class = request.isidentifier() and request not in ("dict", "Dict", "Any", "Request", "str", "list")
    steps = [f"data = {call('decode_request', f'script.{request}(**row)' if is_class else 'row')}"]
    if re.search(r"max_batch_size=(?!1\b)", ast.unparse(script.tree)):
        batch = call("batch", "[data]") if "batch" in methods else "api.batch([data])"
        steps.append(f"output = {call('unbatch', call('predict', batch))}[0]".replace("=context", "=[context]"))
    else:
        steps.append(f"output = {call('predict', 'data')}")
    context = ["context = {}"] * any("context" in _arguments(method) for method in methods.values())
    setup = ['api.device = "cpu"', 'api.setup("cpu")']
    return _Draft(
        f"{script.path} is a LitServe API",
        [*script.imported(), f"api = script.{found.name}()", *setup, "return script, api"],
        ["script, api = loaded", *_for_each_row(context + steps, call("encode_response", "output"))],
        "loaded",
        packages=("litserve",),
    )


def _two_pickles(models: Mapping[str, Path]) -> _Draft | None:
    pickles = {name: path for name, path in models.items() if is_pickle(path)}
    signs = {name: signs_in(path) for name, path in pickles.items() if 1 < len(pickles) <= PICKLES_MAX}
    steps = [name for name in signs if "step" in signs[name]]
    estimators = [name for name in signs if signs[name] & {"model", "booster"}]
    if len(steps) != 1 or len(estimators) != 1 or steps == estimators:
        return None
    (step,), (estimator,) = steps, estimators
    forms = {"names": "pd.DataFrame", "frame": "pd.DataFrame", "dicts": "list[dict]", "texts": "list[str]"}
    batch = next((form for sign, form in forms.items() if sign in signs[step]), "np.ndarray")
    rows = 'batch[getattr(transformer, "feature_names_in_", batch.columns)]' if batch == "pd.DataFrame" else "batch"
    dense = ['rows = rows.toarray() if hasattr(rows, "toarray") else rows'] * ("dense" in signs[estimator])
    return _Draft(
        f"{step} seems to prepare the input of {estimator}",
        [f"return joblib.load(folder / {_quoted(step)}), joblib.load(folder / {_quoted(estimator)})"],
        ["transformer, model = loaded", f"rows = transformer.transform({rows})", *dense, "return model.predict(rows)"],
        "loaded",
        batch,
        ("pandas",) * (batch == "pd.DataFrame"),
    )


def _functions(scope: ast.Module | ast.ClassDef) -> dict[str, ast.FunctionDef | ast.AsyncFunctionDef]:
    return {one.name: one for one in scope.body if isinstance(one, ast.FunctionDef | ast.AsyncFunctionDef)}


def _arguments(function: ast.FunctionDef | ast.AsyncFunctionDef) -> dict[str, str]:
    """The annotation of each, or ""."""
    arguments = [*function.args.args, *function.args.kwonlyargs]
    return {one.arg: ast.unparse(one.annotation) if one.annotation else "" for one in arguments}


def _subclass(tree: ast.Module, *bases: str) -> ast.ClassDef | None:
    classes = (one for one in tree.body if isinstance(one, ast.ClassDef))
    return next((one for one in classes if any(ast.unparse(base).endswith(bases) for base in one.bases)), None)


def _call(owner: str, method: ast.FunctionDef | ast.AsyncFunctionDef, arguments: str) -> str:
    """The code for a method's result. That of a generator is a list."""
    call, is_async = f"{owner}.{method.name}({arguments})", isinstance(method, ast.AsyncFunctionDef)
    if any(isinstance(node, ast.Yield | ast.YieldFrom) for node in ast.walk(method)):
        return f"[part async for part in {call}]" if is_async else f"list({call})"
    return f"(await {call})" if is_async else call


def _for_each_row(steps: list[str], output: str) -> list[str]:
    body = [f"    {line}" for line in (*steps, f"outputs.append({output})")]
    return ["outputs = []", "for row in batch:", *body, "return outputs"]


def _folder(name: str) -> str:
    return "str(folder)" if name == "." else f"str(folder / {_quoted(name)})"


def _quoted(text: str) -> str:
    return json.dumps(text, ensure_ascii=False)
