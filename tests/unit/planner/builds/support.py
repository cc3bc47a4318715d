"""Plans and versions of a project in the current folder."""

from pathlib import Path

from idunno.planner.builds.plans import plan_container
from idunno.planner.builds.versions import container_version
from idunno.planner.runs.options import ProjectOptions
from tests.containers.engine import write_files

BASE = "FROM base\nWORKDIR /app\nCOPY . .\n"
FLASK = "from flask import Flask\napp = Flask(__name__)\n"


def plan_of(files, path=".", **options):
    write_files(Path(), files)
    return plan_container(path, ProjectOptions(container=True, path=path, **options), lambda name, path: "")


def version_of(files, **options):
    return container_version(plan_of(files, **options), None)
