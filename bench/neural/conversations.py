"""Eight conversations on four workers: how much of each prompt is cached, and the first token.

    python -m bench neural conversations MODEL.gguf [--seeds N] [--turns N] [--together]

Each begins with about 2,000 tokens, half of them a shared system prompt. Every turn enters through
a random node. Turns come one at a time in random order, or from eight clients with --together. All
seeds use one cluster, so later ones find the slots full. It needs xllamacpp.
"""

from __future__ import annotations

import argparse
import http.client
import json
import os
import random
import statistics
import tempfile
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from itertools import pairwise
from pathlib import Path
from typing import NamedTuple

from tests.cluster.harness import Cluster, until
from tests.cluster.serving.test_chat import CHAT, engines, worker_of

WORKERS, CONVERSATIONS, TOKENS = 4, 8, 2000
WORDS = ("river", "stone", "house", "light", "paper", "green", "music", "table", "cloud", "horse")


class Turn(NamedTuple):
    request: str
    first_token_s: float
    tokens: int
    cached: int
    text: str


def words(rng: random.Random, count: int) -> str:
    return " ".join(rng.choices(WORDS, k=count))


def ask(address: str, messages: list[dict[str, str]]) -> Turn:
    body = {"model": "chat", "messages": messages, "max_tokens": 8, "temperature": 0, "stream": True}
    with closing(http.client.HTTPConnection(address, timeout=600)) as connection:
        began = time.perf_counter()
        connection.request("POST", CHAT, json.dumps(body | {"stream_options": {"include_usage": True}}))
        response = connection.getresponse()
        assert response.status == 200, response.read()
        events = [(time.perf_counter(), json.loads(line[6:])) for line in response if line.startswith(b"data: {")]
    texts = [(at, choice["delta"].get("content") or "") for at, event in events for choice in event["choices"]]
    ended, last = events[-1]
    return Turn(
        response.headers["x-request-id"],
        next((at for at, text in texts if text), ended) - began,
        last["usage"]["prompt_tokens"],
        last["usage"]["prompt_tokens_details"]["cached_tokens"],
        "".join(text for _, text in texts),
    )


class Conversation:
    def __init__(self, seed: float, addresses: list[str], system: str) -> None:
        self._rng, self._addresses = random.Random(seed), addresses
        self._messages = [{"role": "system", "content": system}]
        self._question = words(self._rng, len(system.split()))
        self.turns: list[Turn] = []

    def talk(self, turns: int) -> None:
        for _ in range(turns):
            self._messages.append({"role": "user", "content": self._question})
            self.turns.append(ask(self._rng.choice(self._addresses), self._messages))
            self._messages.append({"role": "assistant", "content": self.turns[-1].text})
            self._question = words(self._rng, 10)


def measure(cluster: Cluster, seeds: int, turns: int, *, together: bool) -> None:
    addresses = [member["http"] for member in cluster.members()]
    short, long = (ask(addresses[0], [{"role": "user", "content": words(random.Random(0), n)}]) for n in (10, 30))
    word_tokens = (long.tokens - short.tokens) / 20
    first, later, hits, all_used = [], [], 0, 0
    for seed in range(seeds):
        rng = random.Random(seed)
        system = words(rng, round(TOKENS / 2 / word_tokens))
        talks = [Conversation(rng.random(), addresses, system) for _ in range(CONVERSATIONS)]
        if together:
            with ThreadPoolExecutor(CONVERSATIONS) as threads:
                list(threads.map(lambda talk: talk.talk(turns), talks))
        else:
            for _ in range(turns):
                for talk in rng.sample(talks, CONVERSATIONS):
                    talk.talk(1)
        first += [talk.turns[0] for talk in talks]
        later += [turn for talk in talks for turn in talk.turns[1:]]
        hits += sum(now.cached >= 0.9 * before.tokens for talk in talks for before, now in pairwise(talk.turns))
        served = Counter(worker_of(cluster, turn.request) for talk in talks for turn in talk.turns)
        all_used += len(served) == WORKERS
        print(f"seed {seed}: turns by worker {sorted(served.values())}, load {os.getloadavg()[0]:.1f}", flush=True)
    print(f"all workers used with {all_used} of {seeds} seeds; {hits} of {len(later)} later turns were 90 % cached")
    for name, group in ("first", first), ("later", later):
        times, tokens = [turn.first_token_s for turn in group], statistics.median(turn.tokens for turn in group)
        print(f"{name} turns, {tokens:.0f} tokens: first token after {statistics.median(times):.3f} s", end=", ")
        print(f"at most {max(times):.3f} s")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("model", type=Path)
    parser.add_argument("--seeds", type=int, default=1)
    parser.add_argument("--turns", type=int, default=3)
    parser.add_argument("--together", action="store_true")
    given = parser.parse_args()
    with tempfile.TemporaryDirectory() as folder, Cluster(WORKERS + 1) as cluster:  # one is the scheduler
        Path(folder, given.model.name).symlink_to(given.model.resolve())
        Path(folder, "requirements.txt").touch()  # the same engine as here
        cluster.command("deploy", "chat", folder, "--workers", str(WORKERS), timeout_s=600)
        until(lambda: len(engines(cluster)) >= WORKERS, "a process on each worker")
        measure(cluster, given.seeds, given.turns, together=given.together)


if __name__ == "__main__":
    main()
