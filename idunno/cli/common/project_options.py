"""The options that `deploy` and `try` share. Each is an argument of `Cluster.deploy`."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final, TypedDict

import click

from idunno.cli.common.options import LOCAL, repeated, settings, together

if TYPE_CHECKING:
    from idunno.planner.runs.options import ProjectOptions


class ProjectFlags(TypedDict):
    """The values of `project_options`, as click passes them."""

    web: str
    route: str
    requirements: str | None
    groups: tuple[str, ...]
    extras: tuple[str, ...]
    relax: bool
    env: dict[str, str]
    env_file: str | None
    secrets: tuple[str, ...]
    network: list[int]
    container: bool | None
    command: str
    release: bool | None
    port: int
    python: str
    apt: tuple[str, ...]
    rebuild: bool
    target: str
    build_args: dict[str, str | None]
    fetch: bool | None
    warm: tuple[str, ...]
    fetch_only: tuple[str, ...]


def project_of(flags: ProjectFlags) -> ProjectOptions:
    from idunno.planner.runs.options import ProjectOptions, as_path

    return ProjectOptions(
        web=flags["web"],
        route=flags["route"],
        requirements=as_path(flags["requirements"]),
        groups=flags["groups"],
        extras=flags["extras"],
        relax=flags["relax"],
        env=flags["env"],
        env_file=as_path(flags["env_file"]),
        container=flags["container"],
        command=flags["command"],
        release=flags["release"],
        port=flags["port"],
        python=flags["python"],
        apt=flags["apt"],
        rebuild=flags["rebuild"],
        target=flags["target"],
        build_args=flags["build_args"],
        fetch=flags["fetch"],
        warm=flags["warm"],
        fetch_only=flags["fetch_only"],
    )


def key_values(ctx: click.Context, param: click.Parameter, given: tuple[str, ...]) -> dict[str, str]:
    found: dict[str, str] = {}
    for key, equals, value in (one.partition("=") for one in given):
        if not key or not equals or key in found:
            raise click.BadParameter(f"{key} is given twice" if key in found else f"write KEY=VALUE, not {key[:80]!r}")
        found[key] = value
    return found


def ports(ctx: click.Context, param: click.Parameter, given: tuple[str, ...]) -> list[int]:
    words = ",".join(given).replace(",", " ").split()
    for word in words or given:  # an empty value must not mean none, or all
        if not word.isdecimal() or len(word) > 5 or not 0 < int(word) < 65536:
            raise click.BadParameter(f"write TCP ports, such as 5432,443, not {word[:80]!r}; hosts cannot be limited")
    return [int(word) for word in words]


def _port(ctx: click.Context, param: click.Parameter, given: int | None) -> int:
    return given or 0


def _packages(ctx: click.Context, param: click.Parameter, given: tuple[str, ...]) -> tuple[str, ...]:
    return tuple(",".join(given).replace(",", " ").split())


def _build_args(ctx: click.Context, param: click.Parameter, given: tuple[str, ...]) -> dict[str, str | None]:
    from idunno.planner.runs.options import as_build_args

    return as_build_args(given)


PROJECT_HEADINGS: Final = {
    "Project": ("--web", "--route", "--requirements", "--group", "--extra", "--python", "--relax"),
    "Variables and network": ("--env", "--env-file", "--secret", "--network"),
    "Container": ("--container", "--command", "--release", "--port"),
    "Build": ("--rebuild", "--build-arg", "--target", "--apt"),
    "Downloads": ("--fetch", "--fetch-only", "--warm"),
}

project_options: Final = together(
    click.option(
        "--web", default="", metavar="MODULE:NAME", help="The FastAPI or Flask app to serve. [default: the only one]"
    ),
    click.option(
        "--route",
        default="",
        metavar="PATH",
        help="The app's POST route that takes a row as JSON. It must have no side effects: it is retried, and runs jobs.",
    ),
    click.option(
        "--requirements",
        type=LOCAL,
        metavar="FILE",
        help="Take the packages from this requirements, lock or project file.",
    ),
    repeated("--group", "groups", metavar="NAME", help="Also install this dependency group. May be repeated."),
    repeated("--extra", "extras", metavar="NAME", help="Also install this extra of the project. May be repeated."),
    click.option("--relax", is_flag=True, help="Replace pins that have no wheel by the nearest releases that do."),
    repeated(
        "--env",
        callback=key_values,
        metavar="NAME=VALUE",
        help="An environment variable. May be repeated.",
    ),
    click.option("--env-file", type=LOCAL, metavar="FILE", help="Set the variables of this .env file, as secrets."),
    repeated(
        "--secret", "secrets", metavar="NAME", help="Pass this secret as an environment variable. May be repeated."
    ),
    click.option(
        "--network",
        multiple=True,
        callback=ports,
        metavar="PORTS",
        help="Let it connect to these TCP ports of any host, such as 5432,443. An admin must have granted them.",
    ),
    click.option(
        "--container/--no-container",
        default=None,
        help="Build the project's Dockerfile, or write one, and run that image. [default: as the last version]",
    ),
    click.option(
        "--rebuild", is_flag=True, help="Pull the base image and install all packages again, without a cache."
    ),
    click.option(
        "--build-arg",
        "build_args",
        multiple=True,
        callback=_build_args,
        metavar="NAME[=VALUE]",
        help="A value for an ARG of the Dockerfile; without one, that of your environment. May be repeated.",
    ),
    click.option("--target", default="", metavar="STAGE", help="The stage to build. [default: Compose's, or the last]"),
    click.option(
        "--command",
        default="",
        metavar="LINE",
        help="What starts the container's server, in place of ENTRYPOINT and CMD.",
    ),
    click.option(
        "--release/--no-release",
        default=None,
        help="Run the Procfile's `release` at every start, before that server. [default: as the serving version]",
    ),
    click.option(
        "--port",
        type=click.IntRange(1, 65535),
        callback=_port,
        metavar="PORT",
        help="Where that server listens, if it opens several.",
    ),
    click.option(
        "--python",
        default="",
        metavar="X.Y",
        help="The Python to run on. [default: the project's, or one that has its pins]",
    ),
    repeated(
        "--apt", callback=_packages, metavar="PACKAGE", help="A Debian package for such a container. May be repeated."
    ),
    click.option(
        "--fetch/--no-fetch",
        default=None,
        help="Start it once on this machine, with a network, and store what it downloads; or drop those files. "
        "[default: keep those of the serving version]",
    ),
    repeated(
        "--fetch-only",
        metavar="MODEL",
        help="As --fetch, but where the code chooses among several models, only this one. May be repeated.",
    ),
    repeated(
        "--warm",
        metavar="REQUEST",
        help="""A request for that start, such as 'POST /ask {"q": "hi"}' or 'POST /ocr file=@scan.png'. With """
        "`page`, you use its page in a browser. May be repeated.",
    ),
)


def repeat_in_suggestions(*, but: set[str]) -> None:
    """Make the commands that messages suggest keep the given options."""
    from idunno.planner.runs.options import OTHER_WORDS

    ctx, cluster = click.get_current_context(), settings().cluster
    words = ["--cluster", cluster] if cluster else []
    for name, given in ctx.params.items():
        if name not in but and ctx.get_parameter_source(name) is click.core.ParameterSource.COMMANDLINE:
            flag = next(one.opts[0] for one in ctx.command.params if one.name == name)
            values = tuple(map("=".join, given.items())) if isinstance(given, dict) else given
            for value in values if isinstance(values, tuple) else [values]:
                words += [flag] if value is True else [flag, str(value)]
    token = OTHER_WORDS.set(tuple(words))
    ctx.call_on_close(lambda: OTHER_WORDS.reset(token))
