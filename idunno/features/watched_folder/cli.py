# `idunno up --models DIR`: assigns the folder to a node, and reports the state of its models.
from __future__ import annotations

import time
from pathlib import Path
from typing import Any, Final

import msgspec

import idunno
from idunno.base.errors import DeadlineExceeded, InvalidArgument
from idunno.cli.common import render
from idunno.cli.common.running import note
from idunno.client.connection.locate import expanded
from idunno.features.watched_folder.api import RECORD_FILE, SKIPPED, Entry, Record, read_record
from idunno.node.admin.up_directory import existing_nodes
from idunno.node.directory.config import change_setting, load_config
from idunno.node.directory.holder import find_holder

START_S: Final = 30.0
"""The node scans the folder within a second, and then twice a second."""
COPY_S: Final = 5.0
"""How long `up` waits for an entry that is being written. The node deploys it later."""


def checked(given: str, cluster: Path) -> Path:
    """The folder that the user names. Raises InvalidArgument."""
    folder = expanded(given).resolve()
    if not folder.is_dir():
        raise InvalidArgument(f"{given} is not a folder: make it, or deploy one model by `idunno deploy NAME {given}`")
    if cluster.resolve().is_relative_to(folder):
        raise InvalidArgument(
            f"the cluster's own directory {cluster} is inside {given}: give the models a folder of their own"
        )
    return folder


def deploy_folder(cluster: Path, folder: Path) -> list[dict[str, Any]]:
    """Wait until the models in `folder` are deployed, by the node that has a folder already, or by
    the first. Returns the state of each entry. Raises DeadlineExceeded."""
    nodes = [node for node in existing_nodes(cluster) if find_holder(node) is not None]
    node = next((one for one in nodes if load_config(one).models), nodes[0])
    change_setting(node, "models", str(folder))
    record = _next_record(node, folder)
    began_s, shown = time.monotonic(), dict[str, Entry]()
    while True:
        busy = ("deploying", "waits") if time.monotonic() - began_s < COPY_S else ("deploying",)
        done = not any(entry.state in busy for entry in record.entries.values())
        with idunno.connect(node) as connected:
            entries = current_entries(record.entries, {info.model for info in connected.models()})
        for name, entry in sorted(entries.items()):
            if shown.get(name) != entry and (done or entry.state != "waits"):
                shown[name] = entry
                note(render.printable(f"{folder / name}: {_described(entry)}"))
        if done:
            note(f"{node.name} deploys what is copied to {folder}; `idunno grep 'folder of models'` shows its log")
            return [{"path": str(folder / name), **msgspec.structs.asdict(one)} for name, one in entries.items()]
        record = _next_record(node, folder)


def current_entries(entries: dict[str, Entry], models: set[str]) -> dict[str, Entry]:
    """Correct the entries of models that were undeployed later, which the record does not show."""
    why = "it was undeployed, and comes back by `idunno deploy` or when its files change"
    return {
        name: Entry(SKIPPED, one.model, why) if one.state == "deployed" and one.model not in models else one
        for name, one in entries.items()
    }


def _described(entry: Entry) -> str:
    state = "skipped" if entry.state == SKIPPED else entry.state
    return f"{state}: {entry.why}" if entry.why else f"{state} as {entry.model}"


def _next_record(node: Path, folder: Path) -> Record:
    """The record of the next scan to finish. Raises DeadlineExceeded."""

    def scanned_ns() -> int:
        return path.stat().st_mtime_ns if path.exists() else 0

    path, end_s = node / RECORD_FILE, time.monotonic() + START_S
    before_ns = scanned_ns()
    while time.monotonic() < end_s:
        time.sleep(0.1)
        if scanned_ns() != before_ns and (record := read_record(node)).folder == str(folder):
            return record
    raise DeadlineExceeded(
        f"{node.name} has not scanned {folder} for {START_S:g} s: see `idunno grep 'folder of models'`"
    )
