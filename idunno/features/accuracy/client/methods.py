# Client methods for a model's accuracy.
#
# Rule 1: nothing is stored until the whole table has been compared. A call that fails after that
#         can be repeated.
# Rule 2: whatever passes all rows runs in a thread, since a gateway calls this too.
from __future__ import annotations

from asyncio import to_thread
from collections.abc import Iterable, Sequence
from contextlib import aclosing
from typing import TYPE_CHECKING, Any, Final

from idunno.base.errors import IdunnoError, InvalidArgument
from idunno.base.ids import APPLICATION_PREFIX
from idunno.base.tasks import in_thread
from idunno.client.connection.base import TRANSFER_S, Base, Deadline
from idunno.client.jobs.control import FINISHED, HasId, id_of
from idunno.client.jobs.result_parts import blocks_of
from idunno.client.jobs.results import JobResults, fetch_part
from idunno.client.serving.signatures import stored_signature
from idunno.features.accuracy import api
from idunno.features.accuracy.api import Accuracy, Feedback, GetSegment, ListSegments, Segments, Track, Tracking
from idunno.features.accuracy.client import tables
from idunno.features.accuracy.client.tables import Columns
from idunno.formats.ensembles import CLASS_PARTS
from idunno.models import options
from idunno.models.columns import listed
from idunno.scheduler.api.calls import GET_JOB, JOBS, OUTPUTS, GetJob, JobRequest, ListJobs, Outputs
from idunno.wire.attempts import Attempts, may_pass
from idunno.wire.calls import receive_all

if TYPE_CHECKING:
    from idunno.features.accuracy.client.matching import JobMatches, Matches, RequestMatches

REQUEST_COLUMNS: Final = ("request", "request_id", "x-request-id")
JOBS_NAMED: Final = 3


class Labels(Base):
    async def track(
        self,
        model: str,
        task: str,
        *,
        days: int = api.DAYS,
        megabytes: int = api.MEGABYTES,
        output_name: str = "",
        threshold: float | None = None,
    ) -> Tracking:
        """Keep a model's predictions from now on, so that `feedback` can compare them with labels.

        `model` may be an application, written "app:NAME" if a model has its name too.
        `task` is "classification" or "regression". Predictions expire after `days`, or beyond
        `megabytes`. `output_name` is the output to compare, if there are several. A score from
        `threshold` on means class 1. A second call replaces the settings. Raises NotFound,
        PermissionDenied, InvalidArgument.

        >>> await cluster.track("digits", "classification", days=60)
        """
        tracking = Tracking(task, days, megabytes, output_name, threshold)
        await self._change_routes(api.TRACK, Track(model, tracking))
        return tracking

    async def untrack(self, model: str) -> None:
        """Stop keeping a model's predictions, and delete them and its accuracy.

        >>> await cluster.untrack("digits")
        """
        await self._change_routes(api.TRACK, Track(model, None))

    async def accuracy(self, model: str) -> Accuracy:
        """Return a model's accuracy, or its errors, by version and day.

        Raises NotFound, and PermissionDenied unless you are its owner or an admin.

        >>> [(day.day, day.accuracy) for day in (await cluster.accuracy("digits")).days]
        """
        return await self._call(api.ACCURACY, api.GetAccuracy(model, all_days=True))

    async def feedback(
        self,
        model: str,
        labels: Any,
        *,
        column: str = "",
        key: str | Sequence[str] = (),
        job: str | HasId = "",
        new_classes: bool = False,
    ) -> Feedback:
        """Give true labels for tracked predictions (see `idunno docs drift-and-accuracy`).

        `labels` is a path, an open file, a table, a dict of columns or a list of dicts. It has the
        column `request` (with `row`, if a request had several), or the columns that a job has kept.
        `column` names the labels, `key` the kept columns that identify a row, and `job` the job, if
        these are not clear. A later label replaces an earlier one. If a label cannot be compared,
        none is stored; `new_classes` counts a class that the model does not have as a mistake.
        Raises NotFound, PermissionDenied, InvalidArgument, OSError.

        >>> (await cluster.feedback("digits", "labels.csv")).matched
        """
        deadline, keys = self._deadline(TRANSFER_S), [key] if isinstance(key, str) else list(key)
        kept = await self._call(api.SEGMENTS, ListSegments(model))
        columns = await to_thread(tables.read, labels)
        request = next(filter(None, (tables.find(columns, name) for name in REQUEST_COLUMNS)), None)
        matches: Matches[Any]
        if request is None or job or keys:
            (job, matches), note = await self._match_job(model, kept, columns, column, keys, job, deadline), ""
        else:
            job, (matches, note) = "", await self._match_requests(model, kept, columns, column, request, deadline)
        for sheet, score in await to_thread(matches.scores, model, job, new_classes):
            if (await self._call(api.SCORE, score, deadline)).expired:
                matches.expire(sheet)
        return matches.feedback(model, job, note)

    async def _match_requests(
        self, model: str, kept: Segments, columns: Columns, column: str, request: str, deadline: Deadline
    ) -> tuple[RequestMatches, str]:
        from idunno.features.accuracy.client.matching import RequestMatches

        row = tables.find(columns, "row")
        labels = await to_thread(tables.labels_in, columns, [request, row or request], column)
        matches = await to_thread(
            RequestMatches, columns[request], columns.get(row or ""), labels, kept.tracking, kept.is_blind
        )
        matches.classes[0] = await self._common_classes(kept.deciders, deadline)
        await self._look_up(model, matches, kept.names, deadline)
        if not matches.wanted:
            return matches, ""
        kept = await self._call(api.SEGMENTS, ListSegments(model, flush=True))  # they may be seconds old
        await self._look_up(model, matches, kept.names, deadline)
        is_partial = matches.wanted and kept.unreachable
        return matches, f"the last predictions at {listed(kept.unreachable)} may be missing" if is_partial else ""

    async def _look_up(self, model: str, matches: RequestMatches, names: list[str], deadline: Deadline) -> None:
        from idunno.features.accuracy.core.segments import entries_of, locate

        for segment, requests in (await to_thread(lambda: locate(matches.requests(), names))).items():
            entries = await to_thread(entries_of, await self._segment(model, segment.name), requests)
            await self._learn_classes(model, matches, {entry[1] for entry in entries}, deadline)
            await to_thread(matches.add_entries, segment, requests, entries)

    async def _segment(self, model: str, name: str) -> bytes:
        attempts = Attempts(api.SEGMENT.name, self._deadline().left_s, changes=False)
        async for left_s in attempts:
            try:
                async with self.session.open(api.SEGMENT, GetSegment(model, name), timeout_s=left_s) as stream:
                    return bytes(await receive_all(stream))
            except IdunnoError as error:
                attempts.failed(error, passes=may_pass(error))
        raise attempts.late()

    async def _common_classes(self, versions: Iterable[tuple[str, int]], deadline: Deadline) -> Sequence[str]:
        """Those of an application's last models, if they agree."""
        signatures = [await stored_signature(self, model, version, deadline) for model, version in versions]
        classes = {() if signature is None else signature.labels for signature in signatures}
        return classes.pop() if len(classes) == 1 else ()

    async def _learn_classes(
        self, model: str, matches: Matches[Any], versions: Iterable[int], deadline: Deadline
    ) -> None:
        for version in versions:
            if version not in matches.classes:
                signature = await stored_signature(self, model, version, deadline)
                matches.classes[version] = () if signature is None else signature.labels

    async def _match_job(
        self,
        model: str,
        segments: Segments,
        columns: Columns,
        column: str,
        keys: list[str],
        job: str | HasId,
        deadline: Deadline,
    ) -> tuple[str, JobMatches]:
        from idunno.features.accuracy.client.matching import JobMatches

        found, kept = await self._job_with_keys(model, segments, id_of(job), columns, column, keys, deadline)
        info, version = found.job, found.model_version
        if not version and found.application is None:
            raise InvalidArgument(f"the version that ran job {info.job} has been removed: label a newer job")
        if info.state not in FINISHED:
            raise InvalidArgument(f"job {info.job} is still {info.state}: wait for it to finish")
        labels = await to_thread(tables.labels_in, columns, list(kept.values()), column)
        matches = await to_thread(
            JobMatches, {name: columns[own] for name, own in kept.items()}, labels, segments.tracking, segments.is_blind
        )
        if found.application is not None:
            steps = found.application.labelling if found.application.stages[-1][1] in CLASS_PARTS else ()
            matches.classes[0] = await self._common_classes((step.key for step in steps), deadline)
        await self._learn_classes(model, matches, [version], deadline)
        async with aclosing(JobResults(self, info.job).parts(deadline)) as parts:
            async for part, file in parts:
                await in_thread(matches.add_blocks, version, blocks_of(part, file))
        return info.job, matches

    async def _job_with_keys(
        self,
        model: str,
        segments: Segments,
        job: str,
        columns: Columns,
        column: str,
        keys: list[str],
        deadline: Deadline,
    ) -> tuple[Outputs, dict[str, str]]:
        """The job, and the table's name for each column of its key."""
        of_all, name = segments.is_blind, model.removeprefix(APPLICATION_PREFIX)
        jobs = [await self._call(GET_JOB, GetJob(job))] if job else (await self._call(JOBS, ListJobs(of_all))).jobs
        if job and jobs[0].dataset is not None:
            raise InvalidArgument(
                f"job {jobs[0].job[:8]} is a dataset job, which takes no labels: name a job on one file"
            )
        fitting = []
        named = [one for one in jobs if one.model.removeprefix(APPLICATION_PREFIX) == name]
        for info in reversed([one for one in named if not (one.is_request or one.dataset)]):
            found = await self._call(OUTPUTS, JobRequest(info.job, columnar=True), deadline)
            if bool(found.application) != segments.is_application:
                if job:
                    ran = f"the application {APPLICATION_PREFIX}{name}" if found.application else f"the model {name}"
                    raise InvalidArgument(f"job {info.job[:8]} ran {ran}: label that, or name another job")
                continue
            names = await self._kept_names(found, deadline)
            if kept := tables.key_columns(names, columns, keys, column):
                fitting.append((found, kept))
            if len(fitting) == JOBS_NAMED:
                break
        if len(fitting) > 1:
            newest = ", ".join(f"{one.job.job[:8]} of {one.job.submitted[:10]}" for one, _ in fitting)
            raise InvalidArgument(f"several jobs have kept this key ({newest}): name one, with --job or ?job=")
        if not fitting:
            whose = "the" if of_all else "your"
            which = f"job {jobs[0].job[:8]} is not a job of {model} that" if job else f"none of {whose} jobs of {model}"
            raise InvalidArgument(
                f"the table has no column `request`, and {which} has kept {listed(keys or list(columns))}: give request "
                "ids, or the key of `idunno infer --keep`"
            )
        return fitting[0]

    async def _kept_names(self, found: Outputs, deadline: Deadline) -> list[str]:
        """As the job's input has spelled them."""
        part = next((one for one in found.outputs if one.name), None)
        if part is None or not options.decode(found.options).keeps_columns:
            return list(options.decode(found.options).keep)
        with await fetch_part(self, part, deadline) as file:
            return await in_thread(tables.kept_names, blocks_of(part, file))
