"""The step of a deploy or a dry run that gives the version its fetched files."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from dataclasses import dataclass, replace
from pathlib import Path

from idunno.base.errors import InvalidArgument, ModelFailed
from idunno.base.tasks import in_thread
from idunno.client.containers.progress import Progress
from idunno.client.fetching.downloading import Fetch
from idunno.client.fetching.planning import Earlier
from idunno.client.fetching.project import Project
from idunno.client.fetching.reusing import exported_files, new_downloads, reuse_warnings, with_files
from idunno.client.fetching.stored import is_fetched_with
from idunno.models.fetched.archives import FetchedFiles
from idunno.models.fetched.fitting import Misfit
from idunno.models.fetched.listing import amount
from idunno.models.findings import Finding
from idunno.models.kinds import FoundModel
from idunno.planner.advice.guesses import cache_advice


@dataclass(frozen=True, slots=True)
class FetchStep:
    """Its methods raise as Fetch does."""

    project: Project
    earlier: Earlier | None
    export: Path | None

    async def run(
        self,
        scratch: Path,
        timeout_s: float,
        progress: Progress,
        warn: Callable[[str], None],
        on_finding: Callable[[Finding], None],
    ) -> FoundModel:
        project = self.project
        try:
            if (kept := await in_thread(self._kept)) is not None:
                found = await in_thread(with_files, project, kept, scratch)
                progress.inform(self._note(kept))
                for finding in await in_thread(self._warnings, kept):
                    on_finding(finding)
                    warn(f"warning: {finding}")
                return found
        except Misfit as misfit:
            if not project.options.fetches:
                raise misfit.refusal() from None
            progress.inform(f"its files are fetched again, because {misfit}")
        if not project.options.fetches:
            return project.found
        fetch = await in_thread(Fetch, project, scratch, timeout_s, progress, warn, on_finding)
        for note in self._without_gpu():
            progress.inform(note)
        try:
            fetched = await fetch.run()
        except ModelFailed as error:
            error.args = ("\n".join([str(error), *self._without_gpu()]),)
            raise
        return await in_thread(with_files, project, fetched, scratch)

    def planned(self) -> FoundModel:
        """For a dry run: the version with notes on what `run` would do."""
        found = self.project.found
        try:
            kept = self._kept()
        except Misfit as misfit:
            raise misfit.refusal() from None
        if kept is None:
            return replace(found, notes=[*found.notes, *self._planned_start()])
        notes, findings = [*found.notes, self._note(kept)], [*found.findings, *self._warnings(kept)]
        return replace(found, notes=notes, findings=findings, fetched=kept)

    def _kept(self) -> FetchedFiles | None:
        """Those that need no start. Raises Misfit."""
        project, options = self.project, self.project.options
        if self.export is not None and options.fetch is None and not options.fetches:
            return exported_files(self.export)
        if self.export is not None and project.is_container:
            raise InvalidArgument(
                f"the image in {self.export} has its fetched files: to change them, deploy the project"
            )
        if self.earlier is None:
            return None
        index = self.earlier.index
        self.earlier.check(is_container=project.is_container)
        if options.fetches and (not is_fetched_with(index, options) or new_downloads(project, index)):
            raise Misfit("its warm requests, `fetch_only` or the downloads in its code have changed")
        return FetchedFiles(index, reused=index.archives)

    def _note(self, kept: FetchedFiles) -> str:
        if self.export is not None or self.earlier is None:
            return f"fetched before its export: {amount(kept.index)}"
        how = "`deploy --fetch` renews them, and `--no-fetch` drops them"
        return f"it keeps the fetched files of version {self.earlier.version}: {amount(kept.index)}; {how}"

    def _warnings(self, kept: FetchedFiles) -> list[Finding]:
        return [] if self.export else list(reuse_warnings(self.project, kept.index))

    def _without_gpu(self) -> Iterator[str]:
        options = self.project.options
        if self.project.is_container and options.gpus_with(self.project.spec.needs):
            how = cache_advice(options.model)
            yield f"`--fetch` starts the image on this machine without a GPU. If it needs one, omit that: {how}"

    def _planned_start(self) -> Iterator[str]:
        if self.project.options.fetches:
            yield "a deploy would start it on this machine, with a network, and store what it downloads"
            yield from (f"  it would send {request}" for request in self.project.requests())
            yield from (f"  it would download {one.what}" for one in self.project.downloads if one.code)
            yield from self.project.unfetched_notes()
            yield from self._without_gpu()
