"""What commands say while they wait for a node, and when they give up.

One of two nodes has a bad link, so no write can end in time: a single copy is not enough.
"""

from __future__ import annotations

import os
import re
import time
from concurrent.futures import ThreadPoolExecutor

import pytest

from tests.cluster.terminal import Terminals
from tests.containers.engine import write_files
from tests.links import traffic
from tests.links.network import LOSES_LARGE_PACKETS, Finished, Machine, Network, narrow

TIMEOUT = ("--timeout", "20")
SILENT_MAX_S = 15.0
"""Ten seconds, and the start of the command on a busy machine."""
SIZE = 4_000_000
UPLOADS = {
    "file": ("put", "file", "file"),
    "folder": ("put", "folder", "folder"),
    "deploy": ("deploy", "other", "../model"),
    "job": ("infer", "m", "../rows.jsonl"),
}


def on_terminal(machine: Machine, words: tuple[str, ...]) -> Finished:
    with machine.entered():
        terminals = Terminals(machine.folder, machine.environment())
    with terminals, terminals.start([*words, *TIMEOUT], 100) as process:
        began_s = time.monotonic()
        return Finished(process.wait(), "", process.screen, time.monotonic() - began_s)


def without_terminal(machine: Machine, words: tuple[str, ...]) -> Finished:
    return machine.run(*words, *TIMEOUT, check=False)


def check_messages(done: Finished) -> None:
    before, _, error = done.stderr.partition("error: ")
    assert done.returncode != 0, done.stderr
    assert done.seconds < SILENT_MAX_S or re.search(r"(?m)^waiting .*birch", before), done.stderr
    assert "birch" in error, done.stderr
    assert "━" not in done.stderr, "a message has spoiled the progress bar"


@pytest.mark.parametrize("run", [on_terminal, without_terminal])
@pytest.mark.parametrize("link", [narrow(1), LOSES_LARGE_PACKETS], ids=["narrow", "broken"])
def test_uploads_name_the_node(link, run):
    """They run at once, since each mostly waits."""
    with Network("alder", "birch") as network, ThreadPoolExecutor(len(UPLOADS)) as pool:
        alder, birch = network.machines
        network.form_cluster(alder, birch)
        traffic.deploy(alder, traffic.model_folder(network, 0))
        traffic.model_folder(network, SIZE)
        traffic.job_input(network, SIZE)
        write_files(alder.folder, {name: os.urandom(SIZE) for name in ("file", "folder/one", "folder/two")})
        birch.set_link(link)
        for done in pool.map(lambda words: run(alder, words), UPLOADS.values()):
            check_messages(done)


def test_small_files_name_the_node_and_get_no_single_copy():
    """Their content is in the log, so they wait for a commit."""
    with Network("alder", "birch") as network, ThreadPoolExecutor(4) as pool:
        alder, birch = network.machines
        network.form_cluster(alder, birch)
        paths = [network.random_file(f"small{number}", 4_000) for number in range(4)]
        birch.set_link(LOSES_LARGE_PACKETS)
        for done in pool.map(lambda path: without_terminal(alder, ("put", str(path), path.name)), paths):
            assert re.search(r"(?m)^(waiting|error).*birch", done.stderr.splitlines()[0]), done.stderr
            check_messages(done)
