"""The apps, whose source is in served/."""

from __future__ import annotations

import shutil
from pathlib import Path
from typing import NamedTuple

from bench.apps.secondaries.clients import call
from bench.apps.secondaries.machines import PATIENCE_S, Site
from tests.cluster.harness import until
from tests.containers.engine import small_databases_image, write_files

DOCKERFILE = """FROM {base}
RUN mkdir /data && chown postgres /data
USER postgres
WORKDIR /app
COPY *.py .
CMD exec gunicorn main:app --bind :$PORT --threads 4 --timeout 0
"""


class Kind(NamedTuple):
    store: str
    path: str = ""
    """The declared one. Without it, the app gets a volume for the files that it keeps."""

    @property
    def in_container(self) -> bool:
        return self.path.startswith("/")


KINDS = {
    "wal": Kind("sqlite,wal,full", "data"),
    "wal-unsynced": Kind("sqlite,wal,off"),
    "rollback": Kind("sqlite,delete,full"),
    "rollback-unsynced": Kind("sqlite,delete,off", "data"),
    "files": Kind("files"),
    "declared-files": Kind("files", "data"),
    "postgres": Kind("postgres", "/data"),
    "redis": Kind("redis", "/data"),
}


def deploy(site: Site, name: str, kind: Kind, *settings: str, options: tuple[str, ...] = ()) -> None:
    """`settings` are those of `idunno config`, and `options` those of `idunno deploy`."""
    project = site.directory / "projects" / name
    shutil.copytree(
        Path(__file__).with_name("served"), project, ignore=shutil.ignore_patterns(*_unused(kind)), dirs_exist_ok=True
    )
    if kind.in_container:
        write_files(project, {"Dockerfile": DOCKERFILE.format(base=small_databases_image())})
    site.command("config", name, "--env", f"STORE={kind.store}", *settings, *["--volume", kind.path] * bool(kind.path))
    form = ["--container"] if kind.in_container else ["--web", "main:app"]
    site.command("deploy", name, str(project), *form, *options, "--timeout", str(PATIENCE_S))
    call(site, name, "add")
    if not kind.path:  # its first process has no mount, and so no secondary
        until(lambda: name in site.roles(), f"the volume of {name}", timeout_s=PATIENCE_S)
        site.command("restart", name)


def _unused(kind: Kind) -> list[str]:
    """A deploy would look for the packages that they import."""
    return ["__pycache__"] if kind.in_container else ["__pycache__", "in_postgres.py", "in_redis.py", "servers.py"]
