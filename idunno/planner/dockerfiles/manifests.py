"""What a Hugging Face Space or a BentoML project declares about its image."""

from __future__ import annotations

import ast
import re
from dataclasses import dataclass, field
from typing import Any

import msgspec

from idunno.base.errors import InvalidArgument
from idunno.base.text import one_line
from idunno.planner.packages.package_lists import toml_in
from idunno.planner.packages.stored_list import reading
from idunno.planner.projects.folder import Folder, joined
from idunno.planner.projects.own_servers import OwnServer
from idunno.planner.starts.shell import lines_of


@dataclass(slots=True)
class Manifest:
    """The declarations of the file `source`. Most projects have none."""

    source: str = ""
    server: OwnServer | None = None
    service: str = ""
    """BentoML's, as MODULE:NAME."""
    python: str = ""
    requirements: str = ""
    packages: list[str] = field(default_factory=list)
    system_packages: list[str] = field(default_factory=list)
    env: dict[str, str] = field(default_factory=dict)
    unapplied: list[str] = field(default_factory=list)


def manifest_of(folder: Folder) -> Manifest:
    """Raises InvalidArgument, OSError."""
    return _of_space(folder) or _of_bentofile(folder) or _of_bento_image(folder, "service.py", Manifest())


def _of_space(folder: Folder) -> Manifest | None:
    readme = folder.text("README.md") if "README.md" in folder.files else ""
    header = re.match(r"(?s)\s*---[ \t]*\n(.*?)\n---", readme)
    if header is None:
        return None
    # Titles are often no valid YAML, which would also read 3.10 as 3.1.
    fields = {key: value.strip(" \t'\"") for key, value in re.findall(r"(?m)^(\w+):([^#\n]*)", header[1])}
    if (sdk := fields.get("sdk", "")) not in ("gradio", "streamlit"):
        return None
    version = fields.get("sdk_version")
    return Manifest(
        "README.md",
        OwnServer(joined(fields.get("app_file") or "app.py"), sdk),
        python=fields.get("python_version", ""),
        packages=[f"{sdk}=={version}" if version else sdk],
        unapplied=[key for key in ("preload_from_hub", "hf_oauth") if fields.get(key, "false") != "false"],
    )


def _of_bentofile(folder: Folder) -> Manifest | None:
    source = "bentofile.yaml" if "bentofile.yaml" in folder.files else "pyproject.toml"
    with reading(folder.root / source):
        if not (build := _build_options(folder, source)):
            return None
        python, docker = dict(build.get("python") or {}), dict(build.get("docker") or {})
        variables = {one["name"]: one.get("value", "") for one in build.get("envs") or ()}
        manifest = Manifest(
            source,
            service=msgspec.convert(build.get("service", "service"), str),
            python=msgspec.convert(docker.pop("python_version", ""), str),
            requirements=msgspec.convert(python.pop("requirements_txt", ""), str),
            packages=msgspec.convert(python.pop("packages", None) or [], list[str]),
            system_packages=msgspec.convert(docker.pop("system_packages", None) or [], list[str]),
            env=msgspec.convert(variables, dict[str, str]),
        )
        others = [*python, *docker, *(key for key in ("conda", "models") if build.get(key))]
    manifest.unapplied = [key for key in others if key not in ("lock_packages", "distro")]
    module = manifest.service.partition(":")[0].removesuffix(".py").replace(".", "/")
    manifest.server = OwnServer(folder.module(module) or f"{module}.py", "bentoml")
    return _of_bento_image(folder, manifest.server.file, manifest)


def _build_options(folder: Folder, source: str) -> Any:
    if source not in folder.files:
        return None
    if source == "pyproject.toml":
        is_declared = "[tool.bentoml.build" in folder.text(source)
        return toml_in(folder.files[source])["tool"]["bentoml"]["build"] if is_declared else None
    import yaml  # few projects need it

    try:
        return yaml.load(folder.text(source), yaml.BaseLoader)  # which makes only strings, lists and dicts
    except yaml.YAMLError as error:
        why = one_line(getattr(error, "problem", None) or type(error).__name__)
        raise InvalidArgument(f"{folder.root / source} cannot be read ({why}): fix it") from None


def _of_bento_image(folder: Folder, module: str, manifest: Manifest) -> Manifest:
    """Adds what a service declares in code, as in `Image(...).python_packages(...)`."""
    if module not in folder.files or "bentoml.images" not in folder.text(module):
        return manifest
    manifest.source = manifest.source or module
    for node in ast.walk(folder.tree(module)):
        match node:
            case ast.keyword("python_version", ast.Constant(str(version))):
                manifest.python = version
            case ast.Call(ast.Attribute(owner, method), arguments) if "Image(" in ast.unparse(owner):
                words = lines_of("\n".join(str(one.value) for one in arguments if isinstance(one, ast.Constant)))
                if method == "python_packages" and words:
                    manifest.packages += words
                elif method == "system_packages" and words:
                    manifest.system_packages += words
                elif method in ("requirements_file", "pyproject_toml") and words:
                    manifest.requirements = words[0]
                else:
                    manifest.unapplied.append(f"{method}()")
    return manifest
