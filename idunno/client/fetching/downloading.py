"""Starts a project once with a network, and makes archives of its downloads."""

from __future__ import annotations

import os
from collections import deque
from collections.abc import Callable, Mapping, Sequence
from contextlib import AbstractAsyncContextManager
from dataclasses import replace
from pathlib import Path

from idunno.base.errors import IdunnoError, InvalidArgument, ModelFailed
from idunno.base.tasks import in_thread
from idunno.base.text import one_line, some_of
from idunno.client.containers.engine import find_engine
from idunno.client.containers.processes import LINES_KEPT
from idunno.client.containers.progress import Progress
from idunno.client.containers.scratch import remove_abandoned
from idunno.client.fetching.container import LocalContainer
from idunno.client.fetching.container_receipts import without_unused_code
from idunno.client.fetching.page import offer_page
from idunno.client.fetching.project import Project
from idunno.client.fetching.start import Started, StartSettings
from idunno.client.fetching.variables import start_variables, user_certificates
from idunno.client.fetching.warming import Warming, within
from idunno.models.fetched import listing
from idunno.models.fetched.archives import Added, FetchedFiles, write_archives
from idunno.models.fetched.fitting import hash_of
from idunno.models.fetched.record import Index
from idunno.models.fetched.selection import select
from idunno.models.fetched.staleness import app_files
from idunno.models.fetched.warm import PAGE
from idunno.models.findings import Finding
from idunno.models.hosted.downloads import is_download
from idunno.models.images.image import SavedImage
from idunno.models.timeouts import LOAD_S


class Fetch:
    """One run of `--fetch`. It raises ModelFailed, InvalidArgument, Unavailable, OSError."""

    def __init__(
        self,
        project: Project,
        scratch: Path,
        timeout_s: float,
        progress: Progress,
        warn: Callable[[str], None],
        on_finding: Callable[[Finding], None],
    ) -> None:
        self._project, self._scratch, self._timeout_s = project, scratch, timeout_s
        self._progress, self._tell, self._on_refusal = progress, warn, on_finding
        self._requests, self._examples = project.requests(), project.example_requests()
        self._unfetched = project.unfetched_notes()
        self._repeatable = [one for one in project.downloads if one.code]
        self._has_script = project.framework == "Streamlit"
        self._is_warmed = bool(project.options.warm or project.found.run_files.toml.example)
        self._rules = project.rules()
        self._variables = start_variables(
            project.spec, project.options.env_file, os.environ, self._requests, project.found.secrets
        )
        self._certificates = user_certificates(os.environ)
        self._output = deque[str](maxlen=LINES_KEPT)

    async def run(self) -> FetchedFiles:
        with self._progress.phase("starting it on this machine, with a network, to fetch its downloads") as show:
            if withheld := self._variables.withheld:
                how = f"export it, and add `--secret {withheld[0]}`"
                self._inform(f"  this start does not get {some_of(withheld)}: if it needs one, {how}")
            settings, image = self._settings(show), self._project.found.image
            try:
                return await (self._in_container(image, settings) if image else self._in_sandbox(settings))
            except IdunnoError as error:
                self._explain(error)
                raise

    def _settings(self, show: Callable[[str], None]) -> StartSettings:
        def on_line(line: str) -> None:
            self._output.append(self._variables.masked(line))
            show(self._output[-1])

        spec, values = self._project.spec, self._variables.values
        return StartSettings(
            spec, values, self._certificates, self._scratch, self._timeout_s, self._inform, on_line, self._on_refusal
        )

    async def _in_sandbox(self, settings: StartSettings) -> FetchedFiles:
        from idunno.client.fetching.sandbox import started_in_sandbox  # it needs Linux

        async with started_in_sandbox(self._project.found, settings) as started:
            warming = self._warming(started)
            await self._send_requests(warming)
            await self._complete(warming)
            fetched = await self._archived(await started.finish())
        if self._requests and not self._project.spec.ports:
            await self._try_offline(started_in_sandbox(self._project.found, settings, offline_with=fetched.archives))
        return fetched

    async def _in_container(self, image: SavedImage, settings: StartSettings) -> FetchedFiles:
        project, engine = self._project, await find_engine()
        await engine.forget(await in_thread(remove_abandoned))
        container = LocalContainer(engine, image, project.image_paths, settings)
        idle_s = project.options.config.load_timeout or project.found.run_files.toml.load_timeout_s or LOAD_S
        async with container.started(idle_s) as app:
            warming = self._warming(app)
            await self._send_requests(warming)
            if PAGE in project.options.warm:
                async with within(self._timeout_s, "the use of the page"):
                    await offer_page(app.connect, self._tell)
            await self._complete(warming)
            added = await app.finish()
        fetched = await self._archived(without_unused_code(added))
        self._report_changed(app.files.changed)
        if (self._requests or self._has_script) and container.python and not project.spec.ports:
            await self._try_offline(container.started(idle_s, offline_with=fetched.archives))
        return fetched

    def _warming(self, started: Started) -> Warming:
        return Warming(started, self._timeout_s, self._inform, self._warn, self._variables.masked)

    async def _send_requests(self, warming: Warming) -> None:
        if self._has_script and not await warming.run_script():
            self._has_script = False
            self._warn("the Streamlit script has not run to its end, so files may be missing: `--warm page` shows why")
        await warming.send(self._requests)
        try:
            await warming.send(self._examples)
        except ModelFailed as error:  # a worker judges it, with the column types of the app's schema
            self._warn(f"files may be missing, since for a row of its example, {error}")

    async def _complete(self, warming: Warming) -> None:
        await warming.await_quiet()  # first, or a repeated call could write the same file as the app
        await warming.repeat(self._repeatable)

    async def _try_offline(self, start: AbstractAsyncContextManager[Started]) -> None:
        """A worker shows a failed start, but sends no warm request, which could change data."""
        self._inform("starting it again, with those files and no network")
        self._output.clear()
        try:
            async with start as app:
                warming = self._warming(app)
                if self._has_script and not await warming.run_script():
                    raise ModelFailed("its script does not run to its end")
                await warming.send(self._requests)
        except (ModelFailed, InvalidArgument) as error:
            what = str(error).rpartition(": ")[0] or str(error)  # without its advice
            last = next((f"; {one_line(line)}" for line in reversed(self._output) if "Error" in line), "")
            self._warn(
                f"without a network, as on a worker, {what}{last}. Make it download only the files that it lacks, "
                "or grant it the port: see `idunno docs fetch`"
            )

    async def _archived(self, added: Sequence[Added]) -> FetchedFiles:
        project, variables = self._project, self._variables
        rules = replace(
            self._rules,
            secrets=variables.secrets,
            ordinary_secrets=variables.ordinary_secrets,
            uploads=[file for request in self._requests for file in request.uploads],
            named={one.what for one in project.downloads},
            after_requests=self._is_warmed,
        )
        kept, left_out = await in_thread(select, added, rules)
        archives = await in_thread(write_archives, kept, self._scratch)
        files = {one.path: one.size for one in kept if not one.is_folder}
        index = Index(
            project.is_container,
            archives=tuple(archive.digest for archive in archives),
            files=files,
            places=project.places(),
            downloads=tuple(project.download_hashes(project.options.fetch_only)),
            only=project.options.fetch_only,
            warm=hash_of(project.options.warm),
            inputs=project.inputs if app_files(files) else {},
        )
        self._report(index, left_out)
        return FetchedFiles(index, archives)

    def _report(self, index: Index, left_out: Mapping[str, str]) -> None:
        self._inform(f"fetched {listing.amount(index)}")
        for line in (*listing.kept_lines(index), *listing.left_out_lines(left_out, index), *self._unfetched):
            self._inform(line)
        for line in listing.left_out_warnings(left_out, index):
            self._warn(line)
        self._warn_of_lazy_downloads(index)
        named = {one.what for one in self._project.downloads}
        for line in listing.state_warnings(left_out, index, named, after_requests=self._is_warmed):
            self._warn(line)

    def _warn_of_lazy_downloads(self, index: Index) -> None:
        project = self._project
        how = "add `--warm page`, and use its page" if project.framework else "add a `--warm` request that needs it"
        paths = "\n".join(index.files).replace("--", "/")  # the hub's cache writes ORG--NAME
        unseen = [one for one in project.downloads if not one.code and one.what not in paths]
        unknown = [f"{one.what} ({one.file}, line {one.line})" for one in unseen]
        if unknown and not self._is_warmed:
            self._warn(f"only the project itself can download {some_of(unknown, 3)}: if that is not listed, {how}")
        elif not index.files:
            self._warn(f"the project has downloaded nothing: if it loads a model at its first use, {how}")

    def _report_changed(self, changed: Sequence[str]) -> None:
        if changed:
            self._inform(f"not stored (changes to the image's files): {one_line(some_of(changed, 4))}")
        if weights := list(filter(is_download, changed)):
            self._warn(f"workers get the image's own {one_line(some_of(weights, 4))}: remove it to store the download")

    def _explain(self, error: IdunnoError) -> None:
        text = f"the start on this machine has failed, so nothing is deployed: {error}"
        if targets := self._project.spec.config.targets:
            text += f"\nLinks work only in the cluster: this start and `--warm` must not need {some_of(targets)}."
        if self._output:
            text += "\n\nIts last output:\n" + "\n".join(f"  {line}" for line in self._output)
        error.args = (self._variables.masked(text),)
        error.__notes__ = list(map(self._variables.masked, getattr(error, "__notes__", ())))

    def _inform(self, text: str) -> None:
        self._progress.inform(self._variables.masked(text))

    def _warn(self, text: str) -> None:
        self._tell(f"warning: {self._variables.masked(text)}")
