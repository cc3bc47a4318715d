"""The step of a deploy that fetches a project's downloads, or keeps the serving version's."""

from __future__ import annotations

from contextlib import AsyncExitStack
from dataclasses import replace

from idunno.base.errors import InvalidArgument
from idunno.base.tasks import in_thread
from idunno.client.connection.base import Base
from idunno.client.deploy.checking import Checked
from idunno.client.deploy.container_choice import path_of
from idunno.client.deploy.finding import Source
from idunno.client.deploy.request import DeployRequest, Listener
from idunno.client.fetching.planning import export_at, was_warmed
from idunno.models.kinds import kind
from idunno.planner.runs.spec import RecordedFlags, run_spec


async def add_fetched(
    client: Base, request: DeployRequest, checked: Checked, source: Source, listener: Listener, copies: AsyncExitStack
) -> Source:
    """New archives last as long as `copies`. Raises as Fetch does."""
    found = source.found
    export = export_at(path_of(request)) if client._may_build else None
    if not (request.project.fetches or checked.earlier or export):
        return source
    if found.conversion is not None or not kind(found.runtime).runs_code:
        if request.project.fetches:
            request.project.refuse_for(f"a model of kind {found.runtime}")
        listener.inform(f"a model of kind {found.runtime} downloads nothing, so it keeps no fetched files")
        return source
    omits_warm = request.project.fetches and not (request.project.warm or request.project.reset or request.is_declared)
    if omits_warm and await was_warmed(client, request.model):  # they may have credentials, so they are not stored
        raise InvalidArgument(
            "this fetch would drop the downloads of the last one's warm requests: repeat its `--warm`, or add "
            "`--reset-options`"
        )

    # These would slow other deploys.
    from idunno.client.containers.progress import Progress
    from idunno.client.containers.scratch import scratch_folder
    from idunno.client.fetching.project import Project
    from idunno.client.fetching.start import STEP_S
    from idunno.client.fetching.step import FetchStep

    flags = RecordedFlags(checked.provisions.access, request.needs, request.counts)
    spec = await in_thread(run_spec, found.runtime, found.run_files, flags, checked.provisions.config)
    step = FetchStep(Project(found, source.project, spec, source.build), checked.earlier, export)
    scratch, progress = copies.enter_context(scratch_folder()), Progress(listener.inform, listener.building)
    found = await step.run(scratch, client._deadline(STEP_S).total_s, progress, listener.warn, listener.found)
    return replace(source, found=found)
