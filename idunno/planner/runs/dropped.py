"""The flags of the serving version that a new one lacks, and the command that keeps them."""

from __future__ import annotations

import re
import shlex
from collections.abc import Iterable, Sequence
from typing import NamedTuple

from idunno.base.text import some_of
from idunno.models.hosted.containers import ARGUMENTS, RELEASE, Container, flag_words, subject_of
from idunno.models.hosted.replication import WorkerCounts
from idunno.models.hosted.variables import COMPOSE_BUILD, COMPOSE_COMMAND
from idunno.models.hosted.web import WEB
from idunno.planner.runs.options import COUNT_FLAGS, OTHER_WORDS, ProjectOptions
from idunno.planner.runs.spec import RunSpec


class Dropped(NamedTuple):
    """A flag that neither the new version nor its name has."""

    what: str
    flag: str
    value: str
    is_setting: bool = True  # `idunno config` can stand in for it
    holder: str = ""  # another user, who must run that: secrets and grants are personal


def dropped_flags(old: RunSpec, new: RunSpec, env_file: str, deployer: str = "") -> list[Dropped]:
    """The route, variables, secrets, ports and a container's options. `env_file`: how
    to name the old version's. `deployer`: its user, if that is another."""
    dropped = []
    if old.launch.route and not (new.launch.route or new.launch.engine) and new.runtime == WEB:
        dropped.append(Dropped(f"the route {old.launch.route}", "--route", old.launch.route, is_setting=False))
    supplied = {*new.launch.env, *new.config.env, *new.secrets, COMPOSE_BUILD, COMPOSE_COMMAND}
    for name, value in old.launch.env.items():
        if name not in supplied and new.variables.get(name) != value:  # it may have moved to model.toml
            dropped.append(Dropped(f"the variable {name}", "--env", f"{name}={value}"))
    access = old.flags.access
    dropped += [
        Dropped(f"the variable {name}", "--secret", name, holder=deployer)
        for name in access.secrets
        if name not in supplied
    ]
    dropped += [
        Dropped(f"the variable {name}", "--env-file", env_file, holder=deployer)
        for name in access.env_file
        if name not in supplied
    ]
    dropped += [
        Dropped(f"port {port}", "--network", str(port), holder=deployer)
        for port in access.ports
        if port not in new.ports
    ]
    return [*dropped, *_of_container(old.launch.container, new.launch.container)]


def _of_container(old: Container | None, new: Container | None) -> list[Dropped]:
    if old is None or new is None:
        return []
    replaced = set(map(subject_of, new.flags))
    return [Dropped(_as_typed(*one), *one, is_setting=False) for one in old.flags if subject_of(one) not in replaced]


def may_be_copied(command: str) -> bool:
    """Whether it has the form `RELEASE && WEB`. No version records where its command is from."""
    return " && " in re.sub(r"^cd ('[^']*'|\S+) && ", "", command)


def ended_flag(recorded: ProjectOptions, options: ProjectOptions) -> str:
    """The flag of the serving version that a deploy drops on purpose, or "". The first `--release`
    takes the place of a command that was copied from the Procfile."""
    if options.release is False:
        return RELEASE
    return "--command" if options.release and not recorded.release and may_be_copied(recorded.command) else ""


def dropped_counts(old: WorkerCounts, new: WorkerCounts, of_name: WorkerCounts) -> list[Dropped]:
    """The worker counts. A version with any count of its own gets none from its name."""
    return [
        Dropped(f"{flag} {before}", flag, str(before), is_setting=not any(new))
        for flag, before, now in zip(COUNT_FLAGS, old, new.before(of_name), strict=True)
        if before and not now
    ]


def dropped_warning(model: str, dropped: Sequence[Dropped], *, is_declared: bool = False) -> str:
    what = some_of([one.what for one in dropped])
    text = f"warning: the serving version has {what}, which the new one does not inherit"
    ask = next((f", ask {one.holder} to run" for one in dropped if one.holder), "")
    if is_declared and not ask:  # the next `apply` of a config table would undo the command
        return f"{text}, so add them to the cluster file to keep them"
    if repeated := _as_words(one for one in dropped if not one.is_setting):
        text += f", so repeat `{repeated}`"
    if settings := _as_words(one for one in dropped if one.is_setting):
        which = "the others" if repeated else "them"
        command = shlex.join(["idunno", "config", model, *_cluster_option()])
        text += f". To keep {which} for every version{ask}:\n\n  {command} {settings}\n"
    if is_declared:
        text += "\nThen add them to the model's `config` table in the cluster file.\n"
    return text


def _cluster_option() -> Sequence[str]:
    words = OTHER_WORDS.get()
    return words[:2] if words[:1] == ("--cluster",) else ()


def _as_words(dropped: Iterable[Dropped]) -> str:
    in_order = sorted(dropped, key=lambda one: one.flag == ARGUMENTS)
    return " ".join(dict.fromkeys(_as_typed(one.flag, one.value) for one in in_order))


def _as_typed(flag: str, value: str) -> str:
    return " ".join(map(_quoted, flag_words((flag, value))))


def _quoted(value: str) -> str:
    """A word for a shell. Control characters would not survive being printed and pasted."""
    if value.isprintable():
        return shlex.quote(value)
    escaped = value.encode().decode("latin-1").encode("unicode_escape").decode().replace("'", r"\'")
    return f"$'{escaped}'"
