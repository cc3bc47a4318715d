"""Gives a model without a container its volume, before any of its code runs."""

from __future__ import annotations

import os
import tempfile
from functools import partial
from pathlib import Path

from idunno.base.errors import ModelFailed
from idunno.ipc.control import Load
from idunno.models.kinds import entry_of, kind
from idunno.models.kinds.launch import Launch
from idunno.models.kinds.run_files import RunFiles
from idunno.sandbox.child.after_import import after_import
from idunno.sandbox.fuse import in_sandbox
from idunno.sandbox.kept import deleted, lending
from idunno.sandbox.kept.names import Bases
from idunno.sandbox.volumes.layout import FIXED_PATHS
from idunno.sandbox.volumes.links import LinkGuard, link_paths, watch_links
from idunno.sandbox.volumes.real_paths import resolve_to_links
from idunno.sandbox.volumes.static_files import serve_links


def link_volume(request: Load) -> None:
    """Call it before the user's variables are set, which may include HOME. Raises ModelFailed."""
    folder = Path(request.folder)
    launch = RunFiles.in_folder(folder).launch
    code = [Path(entry_of(folder, kind(request.runtime))[0]), *_app_sources(folder, launch)]
    top, working, home = Path(request.volume), folder / launch.directory, Path.home()
    bases = Bases(str(working.relative_to(home)) if working.is_relative_to(home) else None, "")
    try:
        if request.keeps and bases.working is None:
            raise OSError("this version's folder is too large for a writable copy: deploy with `--container`")
        lending.gather(top, bases)
        links = link_paths(top, request.volume_paths, working, home, code, deleted.read(top))
        if request.keeps:
            declared = [str(link.relative_to(home)) for link in links]
            lending.remove_hidden(lending.hidden(top, bases, declared, home), home)
            lending.lend(top, bases, declared, home)
        in_sandbox.on_lent()
    except OSError as error:
        raise ModelFailed(f"the volume cannot be used: {error}") from None
    if links:
        _follow_links(links, top, home)


def _follow_links(links: dict[Path, Path], top: Path, home: Path) -> None:
    if any(path.parent == home for path in links):  # up to 0.8.0, that was how a path named a temporary file
        os.environ["TMPDIR"] = tempfile.tempdir = str(home)
    LinkGuard(links).install()
    if top.with_name(FIXED_PATHS).exists():
        resolve_to_links(links)
    watch_links(links, home)
    after_import({"starlette.staticfiles": partial(serve_links, links)})


def _app_sources(folder: Path, launch: Launch) -> list[Path]:
    module = launch.app.partition(":")[0]
    stems = [folder / one / module.replace(".", "/") for one in launch.import_path]
    paths = [Path(f"{stem}{ending}") for stem in stems for ending in (".py", "/__init__.py")]
    paths += [folder / module, folder / (launch.start.script if launch.start else "")]
    return [path for path in paths if path.is_file()]
