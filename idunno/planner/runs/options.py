"""What a deployer says about a project."""

from __future__ import annotations

import os
import re
import shlex
from collections.abc import Mapping, Sequence
from contextvars import ContextVar
from dataclasses import dataclass, field, replace
from itertools import pairwise
from pathlib import Path
from typing import Final

from idunno.base.errors import InvalidArgument
from idunno.models.findings import Offer
from idunno.models.hosted.access import NO_ACCESS, Access
from idunno.models.hosted.config import ModelConfig
from idunno.models.hosted.containers import ARGUMENTS, RELEASE, Container, flag_words, own_architecture
from idunno.models.hosted.needs import ANY_NODE, GPU, Needs, StatedNeeds
from idunno.models.hosted.replication import WorkerCounts
from idunno.models.hosted.sizes import exact_size
from idunno.models.kinds.repositories import Choices
from idunno.models.known.credentials import is_credential

GPU_FLAGS: Final = ("--device", "--gpus", "--gpu-memory")
OTHER_WORDS: ContextVar[tuple[str, ...]] = ContextVar("other_words", default=())
"""The rest of the user's command line, such as `--canary 10`, which a suggested command repeats."""


def as_names(given: Sequence[str]) -> tuple[str, ...]:
    """The groups, extras or secrets of a Python call, where a string is one name."""
    return (given,) if isinstance(given, str) else tuple(given)


def as_path(given: str | os.PathLike[str] | None) -> Path | None:
    return Path(given) if given else None


def as_build_args(given: Mapping[str, str | None] | Sequence[str] | None) -> dict[str, str | None]:
    """Build arguments from a mapping, or from words NAME[=VALUE], of which the last wins."""
    if isinstance(given, Mapping):
        return dict(given)
    parts = (word.partition("=") for word in as_names(given or ()))
    return {name: value if has_value else None for name, has_value, value in parts}


def arguments_last(flags: Sequence[tuple[str, ...]]) -> list[tuple[str, ...]]:
    return sorted(flags, key=lambda flag: flag[:1] == (ARGUMENTS,))


def flag_name(flag: str) -> str:
    """What a sentence calls it."""
    return "an argument after `--`" if flag == ARGUMENTS else flag


def model_flags(
    api: str, choices: Choices, counts: WorkerCounts, batch_size: int | None, weight: float | None
) -> list[tuple[str, ...]]:
    """Those of these options that are not defaults, as on the command line."""
    single = {"--api": api, "--task": choices.task, "--quantize": choices.quantize, "--batch-size": batch_size}
    numbers = zip(
        ("--workers", "--min-workers", "--max-workers", "--weight"), (*counts, weight != 1 and weight), strict=True
    )
    options = (("--option", f"{name}={value}") for name, value in choices.options.items())
    return [(flag, str(value)) for flag, value in (*single.items(), *numbers, *options) if value]


@dataclass(frozen=True, slots=True)
class Previous:
    """What discovery knows of the version that a deploy replaces."""

    kind: str = ""  # "": none serves
    files: frozenset[str] = frozenset()


NO_PREVIOUS: Final = Previous()


@dataclass(frozen=True, slots=True)
class ProjectOptions:
    """The arguments of a deploy that change the files of its version."""

    web: str = ""
    """The app, as MODULE:NAME."""
    route: str = ""
    requirements: Path | None = None
    """The file that lists the packages."""
    relax: bool = False
    env: Mapping[str, str] = field(default_factory=dict)
    env_file: Path | None = None
    """Its values are secrets, so the file is never uploaded."""
    groups: tuple[str, ...] = ()
    extras: tuple[str, ...] = ()
    """These two select from the list of packages."""
    container: bool | None = None
    """Whether it runs in a container. None: as the name's last version does."""
    command: str = ""
    """A shell's command line, which starts the container's server."""
    release: bool | None = None
    """Whether the Procfile's `release` runs before that server. None: as in the serving version."""
    port: int = 0
    python: str = ""
    """For the sandbox, or for a Dockerfile that idunno writes."""
    apt: tuple[str, ...] = ()
    """Only for such a Dockerfile."""
    serving_python: str = ""
    """That of the serving version, which such a Dockerfile keeps if the project allows it."""
    rebuild: bool = False
    """Whether the image is built from a fresh base, without any earlier layer."""
    target: str = ""
    build_args: Mapping[str, str | None] = field(default_factory=dict, repr=False)
    """These two are for the project's own Dockerfile. None: the value is the environment's."""
    arguments: tuple[str, ...] = ()
    """For the image's entry point, in place of its CMD."""
    choices: Choices = field(default_factory=Choices)
    """The task and options of an engine. They are set only for a container."""
    fetch: bool | None = None
    """Whether its downloads are fetched again, or dropped. None: it keeps the serving version's."""
    fetch_only: tuple[str, ...] = ()
    """The models to fetch where its code chooses among several. They imply `fetch`."""
    warm: tuple[str, ...] = ()
    """The requests for that start. They imply `fetch`."""
    warm_folder: Path | None = field(default=None, compare=False)
    """Where the paths in them begin, if not in the working directory."""
    reset: bool = False
    """Whether it keeps none of these options from the serving version."""
    has_foreign_code: bool = False
    """Its `command`, `arguments` or `web` is kept from another user."""
    prefers_app: bool = False
    """An app serves now, so one wins over the model file beside it."""
    needs: StatedNeeds = field(default_factory=StatedNeeds)
    inherited: Needs = ANY_NODE
    """Those of the flags, and of the serving version. A container is planned for its device."""
    model: str = "NAME"
    """This and the next two only serve the commands in messages."""
    path: str = ""
    access: Access = NO_ACCESS
    config: ModelConfig = field(default_factory=ModelConfig)
    """The settings of the name. Its variables may name modules and files, as those in `env` may."""
    is_local: bool = True  # False: it is uploaded, watched or downloaded, and must not see this process's variables
    ports_need_container: bool = False  # no worker's sandbox can give it any
    offered_gpus: int = 0  # the cards that the project's GPU build needs, if they are free for the caller
    previous: Previous = NO_PREVIOUS

    @property
    def kept_files(self) -> frozenset[str]:
        """The files that a secret of the name may name. No client can read its value."""
        return self.previous.files if self.config.secrets else frozenset()

    @property
    def variables(self) -> dict[str, str]:
        return {**self.config.env, **self.env}

    @property
    def folder(self) -> Path:
        """The deployed folder, or that of the deployed file."""
        return Path(self.path) if os.path.isdir(self.path) else Path(self.path).parent

    @property
    def fetches(self) -> bool:
        return bool(self.fetch or self.fetch_only or self.warm)

    @property
    def public_build_args(self) -> dict[str, str]:
        """Those whose values may be printed and recorded."""
        literal = {name: value for name, value in self.build_args.items() if value is not None}
        return {name: value for name, value in literal.items() if not (value and is_credential(name, value))}

    def gpus_with(self, of_toml: StatedNeeds) -> int:
        """The cards that its container gets, where model.toml says this."""
        stated = StatedNeeds(container=own_architecture()).before(self.needs).before(of_toml)
        return stated.resolved(self.inherited).gpus

    def flags(self) -> list[tuple[str, ...]]:
        """The given options, as on the command line."""
        single = {
            "--web": self.web,
            "--route": self.route,
            "--requirements": self.requirements,
            "--env-file": self.env_file,
        }
        flags: list[tuple[str, ...]] = [(flag, str(value)) for flag, value in single.items() if value]
        flags += [("--env", f"{name}={value}") for name, value in sorted(self.env.items())]
        flags += [("--group", name) for name in self.groups if name]
        flags += [("--extra", name) for name in self.extras if name]
        if self.relax:
            flags.append(("--relax",))
        if self.container:
            flags.append(("--container",))
        flags += map(flag_words, self.container_flags())
        if self.rebuild:
            flags.append(("--rebuild",))
        if self.fetch:
            flags.append(("--fetch",))
        flags += [("--fetch-only", name) for name in self.fetch_only]
        return arguments_last([*flags, *(("--warm", request) for request in self.warm)])

    def container_flags(self) -> list[tuple[str, str]]:
        """The given options that a Container records. All but `--python` need one."""
        single = {"--command": self.command, "--port": self.port, "--python": self.python, "--target": self.target}
        flags = [(flag, str(value)) for flag, value in single.items() if value]
        flags += [(RELEASE, "")] if self.release else []
        flags += [("--apt", name) for name in self.apt]
        public = self.public_build_args
        for name in sorted(self.build_args):
            flags.append(("--build-arg", f"{name}={public[name]}" if name in public else name))
        flags += [("--task", self.choices.task)] if self.choices.task else []
        flags += [("--option", f"{name}={value}") for name, value in self.choices.options.items()]
        if self.arguments:
            flags.append((ARGUMENTS, shlex.join(self.arguments)))
        return flags

    def with_engine_of(self, old: ProjectOptions) -> ProjectOptions:
        """With the task and the options that it leaves open. A route replaces them."""
        if self.route:
            return self
        options = dict(sorted({**old.choices.options, **self.choices.options}.items()))
        return replace(self, choices=replace(self.choices, task=self.choices.task or old.choices.task, options=options))

    def deploy_command(self) -> str:
        """The whole command, as an indented line."""
        others = OTHER_WORDS.get()
        own = [flag for flag in self.flags() if flag not in set(pairwise(others))]  # both may have `--task`
        flags = [others, *own, *(("--secret", name) for name in self.access.secrets)]
        flags += [("--network", str(port)) for port in self.access.ports]
        if self.needs.device == GPU and not set(GPU_FLAGS).intersection(others):
            flags += [("--device", GPU), *([("--gpus", str(self.needs.gpus))] if self.needs.gpus > 1 else [])]
            flags += [("--gpu-memory", exact_size(self.needs.gpu_memory))] if self.needs.gpu_memory else []
        if self.reset:
            flags.append(("--reset-options",))
        if self.container is False:
            flags.append(("--no-container",))
        if self.release is False:
            flags.append(("--no-release",))
        if self.fetch is False:
            flags.append(("--no-fetch",))
        words = [word for flag in arguments_last(flags) for word in flag]
        return "  " + shlex.join(["idunno", "deploy", self.model, self.path, *words])

    def offer(self) -> Offer:
        """This deploy, for a finding to offer."""
        return Offer(self.deploy_command(), self.path, self.web, str(self.env_file or ""), self.relax, self.container)

    def taking(self, offer: Offer) -> ProjectOptions:
        """With the options that the offer chooses."""
        env_file = as_path(offer.env_file)
        return replace(
            self, path=offer.path, web=offer.web, env_file=env_file, relax=offer.relax, container=offer.container
        )

    def check(self, api: str, choices: Choices) -> None:
        """Raises InvalidArgument."""
        if (self.web or self.route) and (api or choices):
            raise InvalidArgument(f"a web app takes no {'--api' if api else choices}: omit that")
        if self.route and not (self.route.startswith("/") and self.route.isprintable() and " " not in self.route):
            raise InvalidArgument(f"--route takes a path such as /predict, not {self.route[:80]!r}")

    def refuse_for(self, what: str) -> None:
        """Raises InvalidArgument if any option is given."""
        if flags := self.flags():
            raise InvalidArgument(f"{flag_name(flags[0][0])} does not apply to {what}: omit it")


def may_be_copied(command: str) -> bool:
    """Whether it has the form `RELEASE && WEB`. No version records where its command is from."""
    return " && " in re.sub(r"^cd ('[^']*'|\S+) && ", "", command)


def recorded_options(container: Container | None) -> ProjectOptions:
    """The options that a stored container was deployed with."""
    if container is None:
        return ProjectOptions()
    single = dict(container.flags)
    options = dict(value.partition("=")[::2] for flag, value in container.flags if flag == "--option")
    return ProjectOptions(
        command=single.get("--command", ""),
        release=True if RELEASE in single else None,
        port=container.port,
        python=single.get("--python", ""),
        apt=tuple(value for flag, value in container.flags if flag == "--apt"),
        target=single.get("--target", ""),
        build_args=as_build_args([value for flag, value in container.flags if flag == "--build-arg"]),
        arguments=flag_words((ARGUMENTS, single.get(ARGUMENTS, "")))[1:],
        choices=Choices(single.get("--task", ""), options=options),
    )
