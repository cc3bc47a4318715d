"""The CPU that a training gets while requests keep all cores busy, and what that costs them.

    python -m bench hosting training_share

It needs wrk. The baseline is the same process, lowered to nice 19.
"""

from __future__ import annotations

import os
import subprocess
import sys
import time
from contextlib import suppress
from pathlib import Path

from bench.cluster.idle import cpu_s
from bench.support.online_load import HttpCluster, Target

MODEL_PY = """
def predict(model, batch):
    return [sum(range(200_000)) for _ in batch]


def load(folder):
    return None
"""
SECONDS = 6


def main() -> None:
    with HttpCluster(1, 27_440) as cluster:
        (cluster.directory / "model.py").write_text(MODEL_PY)
        (cluster.directory / "train.py").write_text("while True: pass")
        cluster.json("deploy", "busy", str(cluster.directory / "model.py"))
        target = Target(f"http://{cluster.address('n1')}/models/busy", cluster.pid("n1"), b"[1]")
        target.burst(16, 15)  # until it has a process for each core
        print(f"{len(cluster.processes('n1', 'runner.main')) - 1} model processes")
        print(f"no training: {target.burst(16, SECONDS).per_s:.0f} requests/s")
        with cluster.start("train", "endless", "--script", str(cluster.directory / "train.py")) as command:
            try:
                for _ in range(100):
                    time.sleep(0.2)
                    if found := cluster.processes("n1", "training.runner.script"):
                        break
                time.sleep(1)
                measure("training", target, found[0])
                beside_programs("training", found[0])
                os.setpriority(os.PRIO_PROCESS, found[0], 19)
                with suppress(FileNotFoundError):  # the kernel does not group processes by session
                    Path(f"/proc/{found[0]}/autogroup").write_text("19")
                measure("training at nice 19", target, found[0])
                beside_programs("training at nice 19", found[0])
            finally:
                command.kill()


def beside_programs(what: str, pid: int) -> None:
    command, count = [sys.executable, "-c", "while True: pass"], 2 * len(os.sched_getaffinity(0))
    programs = [subprocess.Popen(command, start_new_session=True) for _ in range(count)]
    try:
        time.sleep(1)
        before_s = cpu_s(pid)
        time.sleep(SECONDS)
        print(f"{what} beside {count} busy programs: {(cpu_s(pid) - before_s) / SECONDS:.1%} of a core")
    finally:
        for program in programs:
            program.kill()
            program.wait()


def measure(what: str, target: Target, pid: int) -> None:
    before_s, began_s = cpu_s(pid), time.monotonic()
    per_s = target.burst(16, SECONDS).per_s
    print(
        f"{what}: {per_s:.0f} requests/s, and it gets {(cpu_s(pid) - before_s) / (time.monotonic() - began_s):.1%} of a core"
    )


if __name__ == "__main__":
    main()
