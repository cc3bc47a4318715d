"""Whether idunno reads Compose projects as `docker compose config` does.

    python -m bench apps compose FOLDER

Each subfolder of FOLDER is a project. It is read as it is, and again with its .env.example as .env
if it has only that. For each service that `up` starts, it compares the image, build, arguments,
entry point, command, variables, working directory, stop signal, ports and volume targets.
It needs `docker-compose`, which scripts/tools/containers installs, and no engine.
"""

from __future__ import annotations

import argparse
import shutil
import tempfile
from collections import Counter
from collections.abc import Iterator
from pathlib import Path

from bench.peers.compose import Reading, read_by_compose, read_by_idunno
from idunno.planner.compose.loading import MAIN_FILES
from idunno.planner.projects.folder import joined

SHELL = {"HOME": "/home/user"}


def readings(program: str, project: Path) -> Iterator[tuple[str, Reading, Reading]]:
    with tempfile.TemporaryDirectory() as scratch:
        root = Path(shutil.copytree(project, Path(scratch, "project"), symlinks=True))
        files = [file for name in MAIN_FILES for file in root.rglob(name)]
        if not files:
            print(f"{project.name}: it has no Compose file with a standard name")
            return
        place = min(files, key=lambda file: (len(file.parts), file)).parent
        arguments = root, joined(str(place.relative_to(root))), SHELL
        yield "as it is", read_by_idunno(*arguments), read_by_compose(program, *arguments)
        if (place / ".env.example").is_file() and not (place / ".env").exists():
            (place / ".env.example").rename(place / ".env")
            yield "with .env.example", read_by_idunno(*arguments), read_by_compose(program, *arguments)


def verdict(ours: Reading, theirs: Reading) -> tuple[str, str]:
    """The outcome, and the details of a disagreement."""
    if isinstance(theirs, str):
        return ("both refuse", "") if isinstance(ours, str) else ("only Compose refuses", theirs)
    if isinstance(ours, str):
        return "only idunno refuses", ours
    keys = [key for key in ours | theirs if ours.get(key) != theirs.get(key)]
    details = "; ".join(f"{key} is {ours.get(key)!r}, not {theirs.get(key)!r}" for key in keys)
    return "different" if keys else "equal", details


def main() -> None:
    parser = argparse.ArgumentParser()
    parser.add_argument("folder", type=Path)
    folder = parser.parse_args().folder
    program = shutil.which("docker-compose") or str(Path(".venv-containers/bin/docker-compose").absolute())
    counts: Counter[tuple[str, str]] = Counter()
    for project in sorted(filter(Path.is_dir, folder.iterdir())):
        for setup, ours, theirs in readings(program, project):
            outcome, details = verdict(ours, theirs)
            counts[setup, outcome] += 1
            if details:
                print(f"{project.name}, {setup}: {outcome}: {details[:500]}")
    for (setup, outcome), count in sorted(counts.items()):
        print(f"{setup:<20}{outcome:<22}{count:>4}")


if __name__ == "__main__":
    main()
