"""What commands say while they wait for a node, and when they give up.

One of two nodes loses large packets, so no write can succeed: a single copy is not enough.
"""

from __future__ import annotations

import os
import re
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor

import pytest

from tests.cluster.terminal import Terminals
from tests.containers.engine import write_files
from tests.links import traffic
from tests.links.network import LOSES_LARGE_PACKETS, Machine, Network

TIMEOUT_S = 20
COMMANDS = {
    "file": ("put", "file", "file"),
    "small file": ("put", "small", "small"),
    "folder": ("put", "folder", "folder"),
    "deploy": ("deploy", "other", "../model"),
    "job": ("infer", "m", "../rows.jsonl"),
}


def on_terminal(machine: Machine, words: tuple[str, ...]) -> tuple[int, str]:
    with machine.entered():
        terminals = Terminals(machine.folder, machine.environment())
    with terminals, terminals.start([*words, "--timeout", str(TIMEOUT_S)], 100) as process:
        return process.wait(), process.screen


def without_terminal(machine: Machine, words: tuple[str, ...]) -> tuple[int, str]:
    done = machine.run(*words, "--timeout", TIMEOUT_S, check=False)
    return done.returncode, done.stderr


@pytest.fixture(scope="module", params=[on_terminal, without_terminal])
def outcomes(request) -> Iterator[dict[str, tuple[int, str]]]:
    """The status and the messages of each command. They run at once, since each mostly waits."""
    with Network("alder", "birch") as network, ThreadPoolExecutor(len(COMMANDS)) as pool:
        alder, birch = network.machines
        network.form_cluster(alder, birch)
        traffic.deploy(alder, traffic.model_folder(network, 0))
        traffic.model_folder(network, 1_000_000)
        traffic.job_input(network, 1_000_000)
        sizes = {"file": 1_000_000, "small": 4_000, "folder/one": 1_000_000, "folder/two": 1_000_000}
        write_files(alder.folder, {name: os.urandom(size) for name, size in sizes.items()})
        birch.set_link(LOSES_LARGE_PACKETS)
        yield dict(zip(COMMANDS, pool.map(lambda words: request.param(alder, words), COMMANDS.values()), strict=True))


@pytest.mark.parametrize("command", COMMANDS)
def test_the_wait_and_the_error_name_the_node(outcomes, command):
    status, text = outcomes[command]
    before, _, error = text.partition("error: ")
    assert status != 0
    assert re.search(r"(?m)^waiting .*birch", before), text
    assert "birch" in error, text
    assert "━" not in text, "a message has spoiled the progress bar"
