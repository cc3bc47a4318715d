"""An app that sleeps when it is idle, and that requests wake."""

from __future__ import annotations

import random
import time
from typing import Final

from bench.faults.soak.journal import Violation, expect
from bench.faults.soak.loads import Load
from tests.containers.engine import write_files

APP: Final = """import uuid

from fastapi import FastAPI

PROCESS = uuid.uuid4().hex
app = FastAPI()


@app.post("/predict")
def predict(row: dict):
    return {"y": 3 * row["x"], "process": PROCESS}
"""
SLEEP_AFTER_S: Final = 10
FALL_ASLEEP_S: Final = 120
"""It outlasts a fault, during which a silent worker does not count as asleep."""
POLL_S: Final = 3


class Sleeper(Load):
    """The app must fall asleep again and again. The next request, at any healthy node, must get its
    answer from a new process, also during a fault."""

    pause_s = SLEEP_AFTER_S

    def set_up(self) -> None:
        project = write_files(self.inputs.folder / "sleeper", {"main.py": APP, "requirements.txt": "fastapi\n"})
        self.clients.command("config", "sleeper", "--sleep-after", f"{SLEEP_AFTER_S}s")
        self.clients.command("deploy", "sleeper", project, "--route", "/predict")
        self.processes: set[str] = set()

    def step(self, turn: int) -> None:
        began = time.monotonic()
        self.await_sleep()
        x = random.randrange(1_000_000)
        response = self.post(self.clients.healthy_host(), "/web/sleeper/predict", {"x": x}).json()
        expect(response["y"], 3 * x)
        if response["process"] not in self.processes:
            self.processes.add(response["process"])
            self.journal.count("sleeper: woken")
        elif self.journal.was_calm(began - self.pause_s):  # else the scheduler may have missed the last wake
            raise Violation("WRONG", error="a process has outlasted the app's sleep")

    def await_sleep(self) -> None:
        """Each look starts a command, so it looks less often than `until`."""
        deadline = time.monotonic() + FALL_ASLEEP_S
        while not (model := self.listed())["asleep"]:
            if time.monotonic() > deadline:
                raise Violation("FAILED", error="the app does not sleep", model=model)
            time.sleep(POLL_S)

    def listed(self) -> dict:
        (model,) = (model for model in self.clients.command("models") if model["model"] == "sleeper")
        return model
