"""Checks on real nodes that problems are reported, and that sound load is not.

    python -m bench faults drill PART [--minutes 20] [--port N]

problems  causes and removes each kind of problem, with a webhook
quiet     20 % bad requests and a rolling restart, for --minutes
"""

from __future__ import annotations

import argparse
import json
import os
import random
import signal
import tempfile
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress
from functools import partial
from pathlib import Path

from bench.support.online_load import HttpCluster
from tests.cluster.harness import CommandFailed, until
from tests.cluster.membership import incidents
from tests.integration.features.notify.servers import serving

ROW = b'[{"x": 271828}]'
BAD_BODIES = (b'[{"x": "none"}]', b'[{"y": 1}]', b"{", b"")
PATIENCE_S = 180


class Drill:
    """Three nodes with a webhook."""

    def __init__(self, stack: ExitStack, port: int) -> None:
        self.folder = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        hook, self.messages = stack.enter_context(serving())
        cluster = self.cluster = HttpCluster(3, port)
        self.addresses = {name: cluster.address(name) for name in cluster.names()}
        for name, address in self.addresses.items():
            cluster.configure(name, http=address)
        cluster.configure("n3", **incidents.write_certificate(self.folder, 90))
        stack.enter_context(cluster)
        cluster.command("notify", "add", f"http://{hook}/200")

    def call(self, model: str, body: bytes = ROW, node: str = "n2") -> int:
        return incidents.fetch(self.addresses[node], f"/models/{model}", body)[0]

    def expect(self, what: str, kind: str, subject: str, state: str) -> None:
        """Wait until all views agree, and the webhook has the event."""
        cluster, began, is_open = self.cluster, time.monotonic(), state == "open"

        def agree() -> bool:
            return {kind in shown for shown in incidents.kinds_by_view(cluster, self.addresses).values()} == {is_open}

        def is_told() -> bool:
            events = [event for message in self.messages for event in json.loads(message.body)["events"]]
            return [one["state"] for one in events if (one["kind"], one["subject"]) == (kind, subject)][-1:] == [state]

        until(agree, f"all views: {what} {state}", timeout_s=PATIENCE_S)
        shown_s = time.monotonic() - began
        until(is_told, f"the message: {what} {state}", timeout_s=PATIENCE_S)
        print(f"{what:<28} {state:<7} all views {shown_s:3.0f} s, message {time.monotonic() - began:3.0f} s")
        assert (kind in incidents.kinds_in(cluster.json("doctor"))) == is_open
        if kind not in ("schedule", "no-quorum"):
            assert (kind in incidents.kinds_in(cluster.json("explain", subject))) == is_open
        if is_open:
            assert incidents.passes_check(cluster) == (kind == "drift")
        else:
            cluster.look("status", "--wait", "120")

    def incident(self, what: str, kind: str, subject: str, remove) -> None:
        self.expect(what, kind, subject, "open")
        remove()
        self.expect(what, kind, subject, "closed")


def restart(cluster: HttpCluster, name: str) -> None:
    os.kill(cluster.pid(name), signal.SIGTERM)
    until(lambda: name not in cluster.living(), f"the end of {name}")
    cluster.start_node(name)


def problems(drill: Drill) -> None:
    cluster, folder = drill.cluster, drill.folder
    for name in ("raises", "crashes", "hangs"):
        flag = incidents.deploy_breakable(cluster, name) / name
        assert drill.call(name) == 200
        flag.touch()
        assert drill.call(name) == 422  # one request, the slowest case
        drill.incident(f"a model {name}", "model-failing", name, flag.unlink)
        assert drill.call(name) == 200

    (flag := incidents.deploy_breakable(cluster, "library") / "unloadable").touch()
    restart(cluster, "n1")
    until(lambda: "n1" in cluster.living(), "n1")
    with suppress(CommandFailed):
        cluster.look("status", "--wait", "5", where=str(cluster.directory / "n1"))
        raise AssertionError("n1 has passed the check")
    drill.incident("a node cannot load a model", "model-setup", "library", flag.unlink)

    incidents.write_certificate(folder, -1)
    drill.incident("an expired certificate", "certificate", "n3", partial(incidents.write_certificate, folder, 90))

    for name, mean in (("train.csv", 4), ("today.csv", 40)):
        rows = (",".join(str(random.gauss(mean, 1)) for _ in range(4)) for _ in range(500))
        (folder / name).write_text("\n".join(["sepal_length,sepal_width,petal_length,petal_width", *rows]))
    today = str(folder / "today.csv")
    cluster.command("deploy", "iris", "example:iris", "--reference", str(folder / "train.csv"))
    cluster.command("infer", "iris", today, "--output", str(folder / "out.jsonl"))
    drill.incident("drift", "drift", "iris", partial(cluster.command, "drift", "iris", "--reference", today))

    def run_schedule(table: str) -> None:
        cluster.command("put", table, "in/rows.csv")
        cluster.command("schedule", "run", "nightly")

    (folder / "bad.csv").write_text("a\nx\n")
    cluster.command("schedule", "add", "nightly", "iris", "sdfs:in/", "--output", "sdfs:out/", "--cron", "@yearly")
    with suppress(CommandFailed):
        run_schedule(str(folder / "bad.csv"))
    drill.incident("a failed schedule", "schedule", "nightly", partial(run_schedule, today))

    def start_all() -> None:
        for name in {*cluster.names()} - {*cluster.living()}:
            cluster.start_node(name)
        cluster.look("status", "--wait", "120")

    cluster.kill(leader := cluster.scheduler())
    drill.incident("the leader dies", "node-failed", leader, start_all)
    cluster.kill("n1")
    cluster.kill("n3")
    drill.incident("two of three nodes die", "no-quorum", "", start_all)
    assert not any(b"271828" in message.body for message in drill.messages)
    print(f"{len(drill.messages)} messages")


def quiet(drill: Drill, minutes: float) -> None:
    cluster = drill.cluster
    incidents.deploy_breakable(cluster, "sound", "--min-workers", "3")
    ends = time.monotonic() + 60 * minutes

    def client(seed: int) -> Counter[tuple[str, int]]:
        rng, outcomes = random.Random(seed), Counter()
        while time.monotonic() < ends:
            is_bad, status = rng.random() < 0.2, 0
            body = rng.choice(BAD_BODIES) if is_bad else json.dumps([{"x": rng.random()}]).encode()
            for node in rng.sample(cluster.names(), 3):  # as a load balancer
                with suppress(OSError):
                    if (status := drill.call("sound", body, node)) != 503:
                        break
            outcomes["bad" if is_bad else "good", status] += 1
            time.sleep(rng.expovariate(10))
        return outcomes

    with ThreadPoolExecutor(4) as pool:
        outcomes = pool.map(client, range(4))
        time.sleep(20 * minutes)
        for name in cluster.names():
            restart(cluster, name)
            cluster.look("status", "--wait", "120", where=str(cluster.directory / name))
        cluster.command("restart", "sound")
        print(dict(sum(outcomes, Counter())), f"{len(drill.messages)} messages")
    assert not drill.messages, [message.body for message in drill.messages]


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("part", choices=("problems", "quiet"))
    parser.add_argument("--minutes", type=float, default=20)
    parser.add_argument("--port", type=int, default=27_600)
    options = parser.parse_args()
    with ExitStack() as stack:
        if options.part == "quiet":
            quiet(Drill(stack, options.port), options.minutes)
        else:
            problems(Drill(stack, options.port))


if __name__ == "__main__":
    main()
