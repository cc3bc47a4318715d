"""The step of a deploy that tells its user what was chosen, before anything is uploaded."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

import msgspec

from idunno.base.text import some_of
from idunno.client.deploy.dropping import announce_dropped
from idunno.client.deploy.planning import VersionPlan
from idunno.client.deploy.request import Listener
from idunno.features.secrets.client.deploying import late_variables_note
from idunno.models.findings import Finding, Gain
from idunno.models.hosted.config import NO_CONFIG, ModelConfig, entries
from idunno.models.hosted.link_advice import unused_links
from idunno.models.hosted.web import WEB
from idunno.models.kinds import kind
from idunno.models.kinds.ignore_file import IGNORE
from idunno.planner.runs.spec import RunSpec

KEYS_SHOWN: Final = 12


def announce_plan(plan: VersionPlan, listener: Listener) -> None:
    """Raises what `listener.confirm_dropped` raises."""
    for text in _choices(plan):
        listener.warn(text)
    for text in _files(plan):
        listener.inform(text)
    if plan.spec.config:
        tell = listener.warn if plan.spec.overridden else listener.inform
        tell(settings_note(plan.request.model, plan.spec))
    if plan.spec.config.links and plan.spec.launch.container is None:
        listener.report(Finding.outside_container(Gain.LINKS, unused_links(plan.request.model)))
    announce_dropped(plan.request.model, plan.dropped, listener, is_declared=plan.source.is_declared)


def settings_note(model: str, spec: RunSpec) -> str:
    """One line on what the name's settings mean for this version."""
    overridden = list(entries(spec.overridden))
    unused = list(entries(_unused(spec)))
    applied = [key for key in entries(spec.config) if key not in overridden and key not in unused]
    parts = [f"uses {some_of(applied, KEYS_SHOWN) or 'none'}"]
    if overridden:
        parts.append(f"its flags override {some_of(overridden, KEYS_SHOWN)}")
    if unused:
        what = "the sandbox" if spec.runtime == WEB else f"a model of kind {spec.runtime}"
        parts.append(f"{what} has no use for {some_of(unused, KEYS_SHOWN)}")
    return f"of the settings in `idunno config {model}`, this version {'; '.join(parts)}"


def _unused(spec: RunSpec) -> ModelConfig:
    config = spec.config
    if spec.runtime == WEB:
        return NO_CONFIG if spec.launch.container else config.for_containers
    unused = msgspec.structs.replace(
        config.for_containers, health=config.health, hosts=config.hosts, public=config.public
    )
    if kind(spec.runtime).runs_code:
        return unused
    return msgspec.structs.replace(unused, env=config.env, secrets=config.secrets, network=config.network)


def _choices(plan: VersionPlan) -> Iterator[str]:
    takes_rows = plan.spec.runtime != WEB or plan.request.project.route or plan.spec.launch.engine
    if plan.request.rollout.shadow and not takes_rows:
        yield "warning: a web app's shadow gets no requests unless it has a `--route`: else deploy a canary"
    yield from plan.source.found.notes
    if note := late_variables_note(plan.spec):
        yield note
    if plan.replicas.note:
        yield plan.replicas.note
    if plan.replicas.warning:
        yield f"warning: {plan.replicas.warning}"


def _files(plan: VersionPlan) -> Iterator[str]:
    from idunno.planner.projects.sending import summary  # it would slow every command

    found = plan.source.found
    if len(found.local) > 1 and plan.request.example is None and found.image is None:
        yield f"{plan.source.project.path} is sent as {found.listed()}"
    if left_out := "; ".join(summary(found.left_out, [file.name for file in found.files])):
        yield f"left out: {left_out}; {IGNORE} changes that"
