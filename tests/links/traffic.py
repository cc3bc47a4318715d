"""The kinds of bulk traffic, which the tests send over each bad link. Each checks its content."""

from __future__ import annotations

import filecmp
import hashlib
import json
import os
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import idunno
from tests.cluster.harness import until
from tests.containers.engine import Engine, write_files
from tests.links.network import Finished, Machine, Network

TIMEOUT_S = 300.0
KEEPS_NO_BLOCKS = {"disk_reserve_bytes": 10**15}
"""The settings of a node that must fetch whatever it reads."""
FOR_SNAPSHOTS = {"snapshot_entries": 500}
IN_VOLUME = "/app/data/rows"
MODEL = """
import hashlib, pathlib

def predict(rows: list[str]) -> list[str]:
    return [digest(row[1:]) if row.startswith("@") else row[::-1] for row in rows]

def digest(path):
    return hashlib.sha256(pathlib.Path(path).read_bytes()).hexdigest()
"""
DOCKERFILE = """FROM busybox
COPY weights /
RUN mkdir -p /www /app/data && touch /www/index.html
WORKDIR /app
CMD ["httpd", "-f", "-p", "8080", "-h", "/www"]
"""


def put(machine: Machine, *paths: Path) -> list[dict[str, Any]]:
    """Put the files at once, each under its own name. Returns the responses."""
    with ThreadPoolExecutor(len(paths)) as pool:
        return list(pool.map(lambda path: machine.json("put", path, path.name, timeout_s=TIMEOUT_S), paths))


def get(machine: Machine, path: Path) -> None:
    """Get the file that was put from `path`."""
    machine.run("get", path.name, machine.folder / path.name, timeout_s=TIMEOUT_S)
    assert filecmp.cmp(path, machine.folder / path.name, shallow=False)


def until_repaired(machine: Machine, source: Machine) -> None:
    until(lambda: machine.blocks() >= source.blocks(), f"the copies on {machine}", timeout_s=TIMEOUT_S)


def model_folder(network: Network, size: int) -> Path:
    """A model with a file of that size. It reverses a row, and answers @PATH with a digest."""
    return write_files(network.folder / "model", {"model.py": MODEL, "weights": os.urandom(size)})


def deploy(machine: Machine, source: object, *options: object) -> Finished:
    return machine.run("deploy", "m", source, *options, timeout_s=TIMEOUT_S)


def check_file_of_model(machine: Machine, name: str, original: Path) -> None:
    with idunno.connect(machine.directory) as cluster:
        assert list(cluster.predict("m", [f"@{name}"]).outputs) == [digest_of(original)]


def job_input(network: Network, size: int) -> Path:
    """Its results have about the same size."""
    path = network.folder / "rows.jsonl"
    path.write_text("".join(f'"x{os.urandom(5_000).hex()}"\n' for _ in range(size // 10_000)))
    return path


def run_job(machine: Machine, rows: Path, *, is_stored: bool = False) -> Finished:
    results = machine.folder / "results.jsonl"
    done = machine.run(
        "infer", "m", f"sdfs:{rows.name}" if is_stored else rows, "--output", results, timeout_s=TIMEOUT_S
    )
    outputs = [json.loads(line)["output"] for line in results.read_text().splitlines()]
    assert outputs == [json.loads(line)[::-1] for line in rows.read_text().splitlines()]
    return done


def image_archive(engine: Engine, weights: Path) -> Path:
    """An app that has this file."""
    tag = engine.build("weights", DOCKERFILE, {"weights": weights.read_bytes()})
    return engine.save(tag, weights.with_name("image.tar"))


def digest_of(path: Path) -> str:
    return hashlib.sha256(path.read_bytes()).hexdigest()


def digest_in_app(machine: Machine, path: str) -> str:
    return machine.run("exec", "m", "--", "sha256sum", path).stdout.split()[0]


def fill_volume(engine: Engine, network: Network, holder: Machine, size: int) -> str:
    """Deploy an app whose volume has a new file, of which there is no copy. Returns its digest."""
    holder.run("config", "m", "--volume", "/app/data/")
    deploy(holder, f"image:{image_archive(engine, network.random_file('weights', 0))}", "--port", 8080)
    holder.run("volume", "move", "m", holder.name, "--yes")
    holder.run("exec", "m", "--", "sh", "-c", f"head -c {size} /dev/urandom > {IN_VOLUME}")
    return digest_in_app(holder, IN_VOLUME)


def digest_of_copy(machine: Machine) -> str:
    """Have the holder store a fresh copy, and read that."""
    machine.run("volume", "get", "m", machine.folder / "copy", timeout_s=TIMEOUT_S)
    return digest_of(machine.folder / "copy/data/rows")


def fill_state(network: Network, machine: Machine, files: int) -> None:
    """Put small files, each of which adds a kilobyte to a snapshot."""
    names = (os.urandom(110).hex() for _ in range(files))
    folder = write_files(network.folder / "many", {name: name[:16] for name in names})
    machine.run("put", folder, "n" * 250, timeout_s=TIMEOUT_S)


def installed_snapshot_bytes(machine: Machine) -> int:
    """0 if it has installed none."""
    return sum(line["bytes"] for line in machine.log() if line["text"] == "snapshot installed")
