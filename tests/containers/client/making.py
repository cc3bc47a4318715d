"""Makes an image as a deploy does, without a cluster."""

from __future__ import annotations

import asyncio
from contextlib import AsyncExitStack
from unittest.mock import AsyncMock

from idunno.client.connection.base import Deadline
from idunno.client.containers.images import ImageMaker
from idunno.client.containers.progress import Progress
from idunno.client.containers.scratch import scratch_folder
from idunno.client.deploy.containers import container_plan
from idunno.client.deploy.request import DeployRequest
from idunno.models.hosted.containers import own_architecture
from idunno.planner.runs.options import ProjectOptions, as_build_args


def make(path, architecture="", **arguments):
    """The image that a deploy would send."""
    plan = container_plan(
        path, DeployRequest("made", path, project=ProjectOptions(build_args=as_build_args(arguments)))
    )

    async def made_by(maker):
        async with AsyncExitStack() as kept:
            return await maker.make(plan, kept)

    with scratch_folder() as scratch:
        architecture = architecture or own_architecture()
        maker = ImageMaker(architecture, scratch, Progress(print), lambda seconds: Deadline(None, seconds), AsyncMock())
        return asyncio.run(made_by(maker)).image
