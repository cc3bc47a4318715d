"""Predicts the port of a written Dockerfile's server, so that its start need not wait for another.

The result becomes the default of $PORT. If it is wrong, the runner still finds the real port.
"""

from __future__ import annotations

import re
from typing import Final

from idunno.planner.dockerfiles.project import Project
from idunno.planner.dockerfiles.serving import Serving
from idunno.planner.projects.apps import apps_in
from idunno.planner.projects.commands import steps_of
from idunno.planner.projects.own_servers import servers_in

_DEFAULTS: Final = {"gradio": "7860", "streamlit": "8501"}
_IN_COMMAND: Final = re.compile(r" (?:--(?:server[.-])?port[ =]|(?:-b|--bind)[ =]\S*:)([0-9]{1,5})(?!\S)")
_IN_CODE: Final = re.compile(r"(?m)^[^#\n]*\bserver_port *= *([0-9]{1,5})\b")
_READS_VARIABLE: Final = re.compile(r"""["']PORT["']""")


def expected_port(project: Project, serving: Serving) -> str:
    """The port, or "" if it is not known or the app uses $PORT, which must then be free."""
    folder, modules = project.folder, serving.modules
    variables = {**project.manifest.env, **serving.recipe.env, **project.options.variables}
    code = "\n".join(map(folder.text, modules))
    if "PORT" in serving.line or _READS_VARIABLE.search(code):
        return ""
    if len(steps := steps_of(folder, serving.started, variables)) != 1:  # one may be a helper
        return ""
    if named := _IN_COMMAND.search(" ".join(steps[0].words)):
        return named[1]
    library = next((one.library for one in servers_in(folder) if one.file in modules[:1]), "")
    is_mounted = any(app.file in modules for app in apps_in(folder, project.options.variables))
    if library not in _DEFAULTS or is_mounted:
        return ""
    if library == "gradio" and (named := _IN_CODE.search(code)):
        return named[1]
    return variables.get(f"{library.upper()}_SERVER_PORT", _DEFAULTS[library])
