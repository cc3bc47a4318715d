"""What the steps of `--fetch` know of a new version."""

from __future__ import annotations

import posixpath
from collections.abc import Sequence
from dataclasses import dataclass, replace
from functools import cached_property

from idunno.base.errors import InvalidArgument
from idunno.base.text import some_of
from idunno.client.fetching.planning import checked_requests
from idunno.models.fetched.fitting import hash_of, places_of
from idunno.models.fetched.layers import LayerPaths, merged, normal_path, read_paths
from idunno.models.fetched.record import PROJECT
from idunno.models.fetched.selection import Rules
from idunno.models.fetched.staleness import input_hashes
from idunno.models.fetched.warm import JSON, PAGE, WarmRequest
from idunno.models.hosted.web import WEB
from idunno.models.kinds import FoundModel
from idunno.planner.builds.build import Build
from idunno.planner.builds.started_code import started_modules
from idunno.planner.needs.code import Code
from idunno.planner.needs.downloads import Download, downloads_of, narrowed
from idunno.planner.runs.options import ProjectOptions
from idunno.planner.runs.spec import RunSpec
from idunno.planner.starts.shell import assignments


@dataclass(frozen=True)
class Project:
    """A version before it has fetched files. Its members may raise InvalidArgument and OSError."""

    found: FoundModel
    options: ProjectOptions
    spec: RunSpec
    build: Build | None = None  # of its image

    @property
    def is_container(self) -> bool:
        return self.spec.launch.container is not None

    @cached_property
    def _code(self) -> Code:
        variables = self.spec.variables
        if self.build is not None:
            return Code.in_folder(self.build.project.folder, started_modules(self.build), variables)
        return Code({}, {}, (), variables) if self.is_container else Code.of_version(self.found, variables)

    @cached_property
    def downloads(self) -> list[Download]:
        return downloads_of(self._code, self.options.fetch_only)

    def unfetched_notes(self) -> list[str]:
        """On the models that `--fetch-only` leaves out. It refuses a name that the code lacks."""
        spare = narrowed(self._code, self.options.fetch_only).spare if self.options.fetch_only else ()
        return [f"`--fetch-only` leaves out {some_of(spare, 10)}: a request for one fails"] if spare else []

    @cached_property
    def inputs(self) -> dict[str, str]:
        """As in Index."""
        if self.build is not None:
            context = self.build.context
            return input_hashes({name: context.root / name for name in context.files()}, self.spec.variables)
        files = {file.name: file.path for file in self.found.files if file.path}
        image = {"the image": self.found.image.id} if self.found.image else {}
        return input_hashes(files, self.spec.variables) | image

    @cached_property
    def layers(self) -> list[LayerPaths]:
        return read_paths(self.found.image) if self.found.image else []

    @cached_property
    def image_paths(self) -> LayerPaths:
        return merged(self.layers)

    @property
    def framework(self) -> str:
        """Gradio, Streamlit or ""."""
        container = self.spec.launch.container
        return container.framework if container else ""

    def download_hashes(self, only: Sequence[str]) -> dict[str, Download]:
        return {hash_of([one.what, one.code]): one for one in downloads_of(self._code, only)}

    def places(self) -> dict[str, str]:
        if self.found.image is None:
            return places_of(self.spec.variables, self.spec.launch.directory)
        config = self.found.image.config
        variables = {**assignments(config.env or []), **self.spec.variables}
        return places_of(variables, normal_path(config.working_dir or ""), config.user or "")

    def rules(self) -> Rules:
        """Without the secrets and the uploads."""
        volumes = self.spec.config.volumes
        if self.found.image is None:
            directory = posixpath.join(PROJECT, self.spec.launch.directory)
            existing = {f"{PROJECT}/{file.name}" for file in self.found.files}
            return Rules(_resolved(volumes, directory, [""]), existing=existing)
        config = self.found.image.config
        homes = [path for path in self.image_paths.folders if posixpath.dirname(path) == "home"]
        return Rules(
            volumes=_resolved(volumes, config.working_dir or "/", [self.places().get("HOME", "root"), *homes]),
            declared_volumes=list(map(normal_path, config.volumes or ())),
            existing={*self.image_paths.files, *self.image_paths.folders},
        )

    def requests(self) -> list[WarmRequest]:
        """Those of `--warm`. A web app's all have a target."""
        requests, route = checked_requests(self.options), self.spec.launch.route
        if PAGE in self.options.warm and not self.is_container:
            raise InvalidArgument("`--warm page` is for an app in a container: give a request, such as 'GET /'")
        if self.found.runtime != WEB:
            if any(one.target for one in requests):
                raise InvalidArgument(
                    f"a model of kind {self.found.runtime} has no routes: give `--warm` an input, as JSON or as @FILE"
                )
            return requests
        if not route and not all(one.target for one in requests):
            raise InvalidArgument("the app declares no route: begin each request of `--warm` as in 'POST /predict ...'")
        return [replace(one, target=one.target or route) for one in requests]

    def example_requests(self) -> list[WarmRequest]:
        """The first rows of a container's `example`. The sandbox's runner sends those itself."""
        name, route = self.found.run_files.toml.example, self.spec.launch.route
        path = next((file.path for file in self.found.files if file.name == posixpath.normpath(name)), None)
        if path is None or not route or not self.is_container:
            return []
        from idunno.client.fetching.example import example_bodies  # it loads the readers of tables

        return [WarmRequest("POST", route, {"content-type": JSON}, row) for row in example_bodies(path)]


def _resolved(volumes: Sequence[str], directory: str, homes: Sequence[str]) -> list[str]:
    """Their paths as in Added."""
    paths = [posixpath.join(directory, one) for one in volumes if not one.startswith("~/")]
    paths += [home + one[1:] for one in volumes if one.startswith("~/") for home in homes]
    return list(map(normal_path, paths))
