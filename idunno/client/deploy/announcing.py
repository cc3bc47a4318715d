"""The step of a deploy that tells its user what was chosen, before anything is uploaded."""

from __future__ import annotations

from collections.abc import Iterator

from idunno.base.text import some_of
from idunno.client.deploy.planning import VersionPlan
from idunno.client.deploy.request import Listener
from idunno.features.secrets.client.deploying import late_variables_note
from idunno.models.hosted.web import WEB
from idunno.models.kinds.ignore_file import IGNORE


def announce_plan(plan: VersionPlan, listener: Listener) -> None:
    if plan.dropped:
        listener.warn(
            f"warning: the serving version has {some_of(plan.dropped)}; a new one inherits no options, so repeat them"
        )
    for text in _choices(plan):
        listener.warn(text)
    for text in _files(plan):
        listener.inform(text)


def _choices(plan: VersionPlan) -> Iterator[str]:
    if plan.request.rollout.shadow and plan.spec.runtime == WEB and not plan.request.project.route:
        yield "warning: a web app's shadow gets no requests unless it has a `--route`: else deploy a canary"
    yield from plan.source.found.notes
    if note := late_variables_note(plan.spec):
        yield note
    if plan.replicas.note:
        yield plan.replicas.note
    if plan.replicas.warning:
        yield f"warning: {plan.replicas.warning}"


def _files(plan: VersionPlan) -> Iterator[str]:
    from idunno.models.projects.sending import summary  # it would slow every command

    found = plan.source.found
    if len(found.local) > 1 and plan.request.example is None:
        yield f"{plan.source.project.path} is sent as {found.listed()}"
    if left_out := "; ".join(summary(found.left_out, [file.name for file in found.files])):
        yield f"left out: {left_out}; {IGNORE} changes that"
