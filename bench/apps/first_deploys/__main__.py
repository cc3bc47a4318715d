"""First deploys of public projects: does the first command serve them, or the first that it offers?

    python -m bench apps first_deploys FOLDER [NAME ...] [--list FILE] [--port N] [--limit 1800]
                                              [--at PORT]

FOLDER has a checkout named OWNER+NAME for each project of the list, at the listed commit. The list
is sample.toml beside this file; listing.py has its fields.

Each project gets a copy of its checkout, a cluster of one node and a Podman store, which are all
removed afterwards. `idunno deploy NAME .` runs on a pseudo-terminal. Its first offer of another
command is accepted, even if the first command might have been enough. The project is served if the
deploy succeeds, and all requests to http://NAME.localhost give the owner's answers. The output is
kept in FOLDER/transcripts, with the time of each line and the app's log.

Builds reach no registry, but use the images in the tests' cache. Stand-ins for python:X.Y-slim are
added there. It needs Chromium, and what `scripts/test --containers` installs.

--limit   kills a deploy after so many seconds.
--at      deploys nothing, and sends one project's requests to its owner's server on this port.
"""

from __future__ import annotations

import argparse
import shutil
import signal
import sys
import tempfile
from pathlib import Path
from typing import NamedTuple, TextIO

import msgspec

from bench.apps.containers import own_engine
from bench.apps.first_deploys.answers import differences
from bench.apps.first_deploys.listing import Project, read_projects
from bench.apps.first_deploys.terminal import Deploy, deploy
from bench.support.online_load import HttpCluster
from tests.cluster.harness import free_ports
from tests.containers.engine import python_image

PYTHONS = ("3.8", "3.9", "3.10", "3.11", "3.12", "3.13")


class Result(NamedTuple):
    """A project's deploy, and why it was not served."""

    deploy: Deploy
    faults: list[str]

    @property
    def served_by(self) -> str:
        if self.faults:
            return "not served"
        return "the first command" if self.deploy.offer_s is None else "the first printed command"


def measure(project: Project, args: argparse.Namespace, transcript: TextIO) -> Result:
    port = args.port or free_ports(5)
    with tempfile.TemporaryDirectory() as scratch, own_engine(), HttpCluster(1, port) as cluster:
        copy = shutil.copytree(args.folder / project.checkout, Path(scratch, project.name), symlinks=True)
        folder = copy / project.folder
        try:
            done = deploy(project.name, folder, cluster.environment(), transcript, args.limit)
            faults = [f"exit status {done.status}"] if done.status else differences(project, folder, port + 1)
            log = cluster.run("logs", "--model", project.name)
            print("\nfaults:", *faults, "\nlog:", log.stdout + log.stderr, sep="\n", file=transcript)
        finally:
            cluster.down()  # a node that is killed leaves its containers
    return Result(done, faults)


def row(project: Project, result: Result) -> str:
    offer = "" if result.deploy.offer_s is None else f"{result.deploy.offer_s:.0f}"
    return f"| {project.name} | {project.kind} | {result.served_by} | {offer} | {result.deploy.seconds:.0f} |"


def measure_all(projects: list[Project], args: argparse.Namespace) -> None:
    for version in PYTHONS:
        python_image(version)
    transcripts, served = args.folder / "transcripts", 0
    transcripts.mkdir(exist_ok=True)
    print("| Project | Kind | Served by | Offer after, s | Whole deploy, s |\n| --- | --- | --- | --- | --- |")
    for project in projects:
        with open(transcripts / f"{project.name}.txt", "w") as transcript:
            result = measure(project, args, transcript)
        print(row(project, result), flush=True)
        served += not result.faults
    print(f"\nserved: {served} of {len(projects)}; the transcripts are in {transcripts}")


def chosen_projects(args: argparse.Namespace) -> list[Project]:
    try:
        listed = {project.name: project for project in read_projects(args.list)}
    except (OSError, msgspec.DecodeError) as error:
        sys.exit(f"error: {args.list} cannot be read: {error}")
    if unknown := [name for name in args.names if name not in listed]:
        sys.exit(f"error: {args.list} lacks {', '.join(unknown)}; choose from {', '.join(listed)}")
    projects = [listed[name] for name in args.names or listed]
    if missing := [one.checkout for one in projects if not (args.folder / one.checkout).is_dir()]:
        sys.exit(f"error: {args.folder} lacks {', '.join(missing)}: check them out, or name other projects")
    return projects


def main() -> None:
    parser = argparse.ArgumentParser()
    parser.add_argument("folder", type=Path)
    parser.add_argument("names", nargs="*")
    parser.add_argument("--list", type=Path, default=Path(__file__).with_name("sample.toml"))
    parser.add_argument("--port", type=int)
    parser.add_argument("--limit", type=float, default=1800)
    parser.add_argument("--at", type=int)
    args = parser.parse_intermixed_args()
    signal.signal(signal.SIGTERM, signal.default_int_handler)  # or the node would stay
    projects = chosen_projects(args)
    if args.at is None:
        measure_all(projects, args)
    elif len(projects) > 1:
        parser.error("--at needs the name of one project")
    elif faults := differences(projects[0], args.folder / projects[0].checkout / projects[0].folder, args.at):
        sys.exit("\n".join(faults))
    else:
        print("the answers are the owner's")


if __name__ == "__main__":
    main()
