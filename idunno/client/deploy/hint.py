"""The whole command that gives a project all that it lacks, for the start or end of its deploy."""

from __future__ import annotations

import asyncio
import json
import os
from collections import deque
from collections.abc import AsyncIterator, Callable, Iterator, Sequence
from contextlib import AbstractContextManager, asynccontextmanager, contextmanager
from contextvars import ContextVar
from dataclasses import replace
from typing import TYPE_CHECKING, Final

from idunno.base.errors import IdunnoError, InvalidArgument, ModelFailed
from idunno.base.text import some_of
from idunno.client.connection.base import Base, log
from idunno.client.deploy.container_choice import choose_container, path_of
from idunno.client.deploy.request import DeployRequest, Listener
from idunno.features.machines import client as machines
from idunno.models.findings import Finding, Gain, Kind, Offer, findings_of, offered_commands, offers_in
from idunno.models.hosted.access import Access
from idunno.models.hosted.config import ModelConfig
from idunno.models.hosted.links import links_in
from idunno.models.kinds import FoundModel
from idunno.planner.builds.places import is_image
from idunno.planner.runs.supplied import with_name

if TYPE_CHECKING:  # these would slow other commands
    from idunno.planner.advice.attempts import Attempt
    from idunno.planner.advice.neighbors import Neighbor
    from idunno.planner.advice.whole_command import WholeCommand
    from idunno.planner.runs.options import ProjectOptions

FINDINGS_MAX: Final = 500
HINTS: ContextVar[list[Hint] | None] = ContextVar("hints", default=None)
"""A command that offers to run a suggestion collects the hints of its deploys here."""
OFFER: ContextVar[Callable[[Hint], AbstractContextManager[None]] | None] = ContextVar("offer", default=None)
"""That command's context for printing an early hint. It then asks, and raises on a yes."""
IS_TRIAL: ContextVar[bool] = ContextVar("is_trial", default=False)
"""A temporary node has no use for a volume, or a stop timeout, and no target for a link."""


class Hint:
    """The findings of one deploy, and the command that follows from them. Its methods read the
    project. `may_read`: False in a node, which must not follow the paths in an upload."""

    def __init__(self, request: DeployRequest, *, may_read: bool = True) -> None:
        path, access = path_of(request), Access(tuple(request.secrets), tuple(request.ports))
        is_local = isinstance(path, str | os.PathLike) and (os.path.exists(path) or is_image(str(path)))
        is_engine = bool(request.choices) and bool(request.project.container or is_image(str(path)))
        self.is_on = may_read and is_local and not request.api and (is_engine or not request.choices)
        self._options = replace(request.project, model=request.model, path=str(path) if is_local else "", access=access)
        if is_engine:
            self._options = replace(self._options, choices=self._options.choices or request.choices)
        self._is_declared = path is not request.path
        has_second_process = request.counts.ask_for_several or request.rollout.is_trial
        self._allows_volume = not (IS_TRIAL.get() or has_second_process or request.rollout.strict)
        self._is_first = False
        self._attempt: Attempt | None = None
        self._planned_for: Attempt | None = None
        self._commands: list[WholeCommand] = []
        self.observed = deque[Finding](maxlen=FINDINGS_MAX)
        """What its run and its error have shown."""
        self._said_early: set[str] = set()  # as in Listener
        self._early_lines: Sequence[str] = ()  # the commands that `early_text` has given
        self._has_given_commands = False
        self.offered_lines: Sequence[str] = ()
        """The commands that were given last, unless the user must choose among them."""
        self.has_alternatives = False
        """Commands for the sandbox are printed after those."""

    @property
    def attempt(self) -> Attempt | None:
        """The deploy's own plan, once it is read."""
        return self._attempt

    def joined_to(self, listener: Listener) -> Listener:
        """A listener whose commands are whole, and whose findings reach this hint too."""

        def found(finding: Finding) -> None:
            self.observed.append(finding)
            listener.found(finding)

        return replace(listener, completed=self.completed, found=found, said_early=self._said_early)

    def set_config(self, config: ModelConfig) -> None:
        self._options = replace(self._options, config=config)

    def set_first(self) -> None:
        """No worker has the project's packages yet, so their size and age count for a container."""
        self._is_first = True

    def set_ports_need_container(self) -> None:
        self._options = replace(self._options, ports_need_container=True)

    async def offer_gpus(self, client: Base, request: DeployRequest) -> None:
        if self.is_on and not IS_TRIAL.get():
            self._options = replace(self._options, offered_gpus=await offered_gpus(client, request, self._options))

    def set_container(self) -> None:
        """The deploy has one, perhaps without the flag."""
        self._options = replace(self._options, container=True)

    def read(self, found: FoundModel) -> list[str]:
        """Returns the warnings on what its code needs."""
        if not (found.findings or any(file.name.endswith(".py") for file in found.files) or self._options.container):
            self.is_on = False
        if not self.is_on:
            return []
        self._plan(found)
        return self.guesses()

    def read_build(self) -> None:
        """For a container that is not built yet. Of an image, nothing is known before its pull."""
        if not is_image(self._options.path):
            self._plan(None)

    def _plan(self, found: FoundModel | None) -> None:
        from idunno.planner.advice.attempts import plan_attempt

        with _optional():
            self._attempt = plan_attempt(self._options, found)

    def guesses(self) -> list[str]:
        return _shown(self._attempt.guesses) if self._attempt else []

    def cuda_warning(self) -> str:
        """It stands for what the list of packages, a fetch and the workers would each say."""
        from idunno.client.deploy.early.cuda import cuda_warning

        return cuda_warning(self._own(), self.container_command())

    def completed(self, message: str) -> str:
        """The message to show, with all that is lacking in each command that it offers. Those
        for the sandbox give way to a recommended container."""
        lines = with_name(message, self._options.model).split("\n")
        offers = {offer.command: offer for offer in offers_in(self._findings())} if self.is_on else {}
        shown, covered = [], set[str]()
        for line in lines:
            if line not in offers:
                shown.append(line)
            elif self.container_command() is not None:
                if shown[-1:] == [""]:  # the gap above it
                    shown.pop()
            elif os.path.normpath(offers[line].path) not in covered:
                shown.append(self._whole(offers[line], covered))
        return "\n".join(shown)

    def _whole(self, offer: Offer, covered: set[str]) -> str:
        from idunno.planner.advice.whole_command import completed_offer

        commands = []
        with _optional():
            commands = self._allowed(completed_offer(offer, self._own()))
        return "\n".join(_lines(commands, covered)) or offer.command

    def _findings(self) -> list[Finding]:
        return [*(self._attempt.findings if self._attempt else ()), *self.observed]

    def container_command(self) -> WholeCommand | None:
        """The command to recommend, if it is one, and adds a container."""
        commands = self._better_commands(self._own()) if self.is_on and not self._options.container else []
        return commands[0] if len(commands) == 1 and commands[0].gains else None

    def early_text(self) -> str:
        """The hint before a first deploy's upload; "" if it has been given, or if the deploy is
        likely to work as it is."""
        from idunno.client.deploy.early.minor_gains import has_minor_gains

        own = self._own()
        commands = self._better_commands(own) if self._attempt else []
        if all(has_minor_gains(one, own) and not self._additions(one) for one in commands):
            return ""
        if (lines := _lines(commands, set())) == self._early_lines:
            return ""
        self._early_lines, warnings = lines, self._warnings(own, commands, with_plan=False)
        self._said_early.update(warnings)
        return "\n".join([*warnings, self._advice(commands)])

    def text(self, *, with_plan: bool = False, has_failed: bool = False) -> str:
        """The hint at the end, at most once; "" if no command would help. One that was given early
        is repeated only after a failure or a refusal. `with_plan`: with all warnings on the
        command's plan, since those on the user's own are not shown."""
        if not self.is_on or self._has_given_commands:
            return ""
        own, self.offered_lines = self._own(), ()
        commands = self._better_commands(own)
        if not commands:
            return self._of_other_services(own)
        was_refused = any(one.kind in (Kind.REFUSED_CALL, Kind.REFUSED_PROGRAM) for one in self.observed)
        if not (has_failed or was_refused) and _lines(commands, set()) == self._early_lines:
            return ""
        self._has_given_commands = not self._is_declared
        return "\n".join([*self._warnings(own, commands, with_plan=with_plan), self._advice(commands)])

    def _warnings(self, own: Attempt, commands: Sequence[WholeCommand], *, with_plan: bool) -> list[str]:
        """Those on the commands' plans that are still to be said."""
        findings = [guess for one in commands for guess in one.attempt.guesses if with_plan or guess not in own.guesses]
        if with_plan:
            findings = [one for one in findings if one.kind == Kind.GUESS]
            findings += [one for one in commands[0].remaining() if one not in self.observed]
        lines = [f"warning: {text}" for text in dict.fromkeys(_shown(findings))]
        if commands[0].options.needs != self._options.needs:
            without = '`device = "cpu"`' if self._is_declared else "`--device cpu`"
            lines.append(f"the project can use a GPU, and one is free; {without} plans it for CPUs")
        if (others := commands[0].other_dockerfiles) and not self._is_declared:
            lines.append(f"for another of its builds, deploy {some_of(others)}")
        return [line for line in lines if line not in self._said_early]

    def _advice(self, commands: Sequence[WholeCommand]) -> str:
        if self._is_declared:
            how = f"set {self._declared(commands[0])} for {self._options.model} in the cluster file"
            return f"{self._gains(commands)}: {how}"
        lines = _lines(commands, set())
        self.offered_lines = lines if len(commands) == 1 else ()
        return "\n".join([f"{self._gains(commands)}:", "", *lines])

    def _of_other_services(self, own: Attempt) -> str:
        """For an app that lacks nothing itself."""
        from idunno.planner.advice.whole_command import completed

        if self._is_declared or offers_in(own.findings) or not _neighbors(own):
            return ""
        return "\n".join(["To run the whole project:", "", *_lines(self._allowed([completed(own)]), set())])

    def add_to(self, error: IdunnoError) -> None:
        self.observed.extend(findings_of(error))
        if self._attempt is None and (command := self.container_command()) is not None:
            message = self._with_container(str(error), command)
        else:
            message = "\n\n".join(filter(None, [self.completed(str(error)), self.text(has_failed=True)]))
        if message != str(error):
            error.args = (message,)

    def _with_container(self, refusal: str, command: WholeCommand) -> str:
        """For a project that the sandbox refuses. The recommended command comes first."""
        others = offered_commands(offers_in(self.observed))
        reason = refusal.replace(f"\n\n{others}", "") if others else refusal
        notes = command.attempt.build.notes() if command.attempt.build else ()
        parts = [reason, "\n".join([*notes, self.text(with_plan=True)])]
        if others:
            self.has_alternatives = True
            parts += ["Or choose for the sandbox:", others]
        return "\n\n".join(parts)

    def _own(self) -> Attempt:
        from idunno.planner.advice.attempts import Attempt

        attempt = self._attempt or Attempt(self._options)
        options = replace(attempt.options, offered_gpus=self._options.offered_gpus)
        return replace(attempt, options=options, findings=self._findings())

    def _better_commands(self, own: Attempt) -> list[WholeCommand]:
        """A command that another message has offered is complete, unless a container is better."""
        is_offered = bool(offers_in(own.findings))
        if self._planned_for != own:
            self._planned_for, self._commands = own, []
            with _optional():
                self._commands = self._allowed(self._whole_commands(own))
        return [one for one in self._commands if one.gains or (self._additions(one) and not is_offered)]

    def _whole_commands(self, own: Attempt) -> list[WholeCommand]:
        """CUDA libraries count for a container only if its build avoids them."""
        from idunno.client.deploy.early.cuda import IN_SANDBOX, sandbox_installs_cuda, takes_cpu_build
        from idunno.client.deploy.early.old_pins import old_pins
        from idunno.planner.advice.whole_command import whole_commands

        if self._is_first:
            own = replace(own, findings=[*own.findings, *old_pins(own)])
        if self._is_first and sandbox_installs_cuda(own):
            commands = whole_commands(replace(own, findings=[*own.findings, IN_SANDBOX]))
            if all(takes_cpu_build(one) for one in commands):
                return commands
        return whole_commands(own)

    def _allowed(self, commands: list[WholeCommand]) -> list[WholeCommand]:
        if IS_TRIAL.get():
            commands = [replace(one, links=(), stop_timeout_s=0) for one in commands]
        return commands if self._allows_volume else [replace(one, volumes=()) for one in commands]

    def _additions(self, command: WholeCommand) -> list[str]:
        given, whole = self._options, command.options
        rest = replace(whole, release=given.release, python=given.python)
        has_other_flags = rest.container_flags() != given.container_flags()
        is_carried = command.attempt.candidate is not None and has_other_flags
        has_variables = any(one.kind == Kind.VARIABLE for one in command.attempt.guesses)
        additions = {
            "it is built and started as its owner says": is_carried or has_variables,
            "`--command` saves its model before it serves": whole.command != given.command and not is_carried,
            "`--python` chooses the Python that its pins need": whole.python != given.python,
            "`--relax` installs the nearest releases that work": whole.relax and not given.relax,
            "`--env-file` sets its variables": whole.env_file != given.env_file,
            "`--env` sets its variables": whole.env != given.env and not has_variables,
            "`--fetch` stores its downloads": whole.fetch != given.fetch,
            "`--fetch-only` takes just its default": whole.fetch_only != given.fetch_only,
            "`--release` runs its release step at every start": whole.release != given.release,
            "`--network` lets it connect": set(whole.access.ports) - set(given.access.ports),
        }
        return [text for text, is_added in additions.items() if is_added]

    def _gains(self, commands: Sequence[WholeCommand]) -> str:
        parts = list(dict.fromkeys(part for one in commands for part in self._additions(one)))
        if any(one.volumes for one in commands):  # never the only reason for a command, since files are kept anyway
            parts.append("`--volume` mounts what it declares")
        if commands[0].gains:
            on_cpu = IS_TRIAL.get()  # a trial's container gets no GPU
            *others, last = ("a trial on the CPU" if on_cpu and one == Gain.GPU else one for one in commands[0].gains)
            parts.insert(0, f"in a container, it gets {', '.join(others)}{' and ' if others else ''}{last}")
        sentence = "; ".join(parts)
        return sentence[0].upper() + sentence[1:]

    def _declared(self, command: WholeCommand) -> str:
        given, options = self._options, command.options
        values = {
            "container": bool(command.gains),
            "device": options.needs != given.needs and options.needs.device,
            "gpus": options.needs != given.needs and options.needs.gpus > 1 and options.needs.gpus,
            "command": options.command != given.command and options.command,
            "release": options.release != given.release,
            "python": options.python != given.python and options.python,
            "relax": options.relax and not given.relax,
            "path": options.path != given.path and options.path,
            "target": options.target != given.target and options.target,
            **{f"build_args.{name}": text for name, text in options.build_args.items() if name not in given.build_args},
            "arguments": options.arguments != given.arguments and options.arguments,
            "fetch": options.fetch != given.fetch,
            "fetch_only": options.fetch_only != given.fetch_only and options.fetch_only,
            **{f"env.{name}": text for name, text in options.env.items() if name not in given.env},
            "env_file": options.env_file != given.env_file and str(options.env_file),
            "secrets": options.access.secrets != given.access.secrets and options.access.secrets,
            "network": options.access.ports != given.access.ports and options.access.ports,
            "config.volumes": command.volumes and [*given.config.volumes, *command.volumes],
            "config.links": command.links and [*map(str, links_in(given.config.links)), *command.links],
            "config.stop_timeout": command.stop_timeout_s,
        }
        return ", ".join(f"`{key} = {json.dumps(value)}`" for key, value in values.items() if value)


def _lines(commands: Sequence[WholeCommand], covered: set[str]) -> list[str]:
    """`covered` gets the Dockerfiles of their other services, which are no alternatives to them."""
    from idunno.planner.advice.whole_project import project_lines

    lines = []
    for command in commands:
        if os.path.normpath(command.options.path) not in covered:
            neighbors = _neighbors(command.attempt)
            covered.update(os.path.normpath(one.options.path) for one in neighbors)
            lines += project_lines(command, neighbors)
    return lines


def _neighbors(attempt: Attempt) -> list[Neighbor]:
    from idunno.planner.advice.neighbors import neighbors_of

    with _optional():
        if not IS_TRIAL.get():
            return neighbors_of(attempt)
    return []


def _shown(guesses: Sequence[Finding]) -> list[str]:
    return [str(one) for one in guesses if not (IS_TRIAL.get() and one.remedy.volumes)]


@contextmanager
def _optional() -> Iterator[None]:
    """The deploy's own outcome matters more than its hint."""
    try:
        yield
    except (IdunnoError, OSError, RecursionError, ValueError) as error:
        log.info("no command is suggested: %s", error)


async def offered_gpus(client: Base, request: DeployRequest, options: ProjectOptions) -> int:
    """As in ProjectOptions. The cluster is asked only for a project that has a GPU build."""
    from idunno.planner.advice.gpu_offers import wanted_gpus, with_gpus

    with _optional():
        if count := await asyncio.to_thread(wanted_gpus, options):
            needs, is_trial = with_gpus(options, count).needs, request.rollout.is_trial
            if await machines.has_free_gpus(client, request.model, needs, request.counts, is_trial=is_trial):
                return count
    return 0


@asynccontextmanager
async def hinting(client: Base, hint: Hint, request: DeployRequest, listener: Listener) -> AsyncIterator[None]:
    """Adds the hint to the deploy's error, or gives it as the last warning."""
    if (hints := HINTS.get()) is not None:
        hints.append(hint)
    try:
        yield
    except (InvalidArgument, ModelFailed) as error:
        with _optional():
            if hint.is_on and await choose_container(client, request):
                hint.set_container()
            await hint.offer_gpus(client, request)
            await asyncio.to_thread(hint.add_to, error)
        raise
    await hint.offer_gpus(client, request)
    if hint.is_on and (text := await asyncio.to_thread(hint.text)):
        listener.warn(f"{text}\n")
