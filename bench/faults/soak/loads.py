"""The loads. Each takes one step after another in a thread of its own, and checks every answer."""

from __future__ import annotations

import csv
import json
import random
import time
from dataclasses import dataclass

import numpy as np
import redis
import requests

from bench.faults.soak.clients import Clients, Excused
from bench.faults.soak.hosts import CLIENT, Host, until
from bench.faults.soak.inputs import PYTHON_MODELS, TEXTS, Inputs, python_model
from bench.faults.soak.journal import Journal, Violation, expect

REDIS_PORT = 6379


@dataclass
class World:
    clients: Clients
    inputs: Inputs
    journal: Journal


class Load:
    pause_s = 1.0
    """Between two steps."""

    def __init__(self, world: World) -> None:
        self.name = type(self).__name__.lower()
        self.clients, self.inputs, self.journal = world.clients, world.inputs, world.journal

    def set_up(self) -> None:
        pass

    def step(self, turn: int) -> None:
        raise NotImplementedError

    def finish(self) -> None:
        """Runs after the last fault."""

    def post(self, host: Host, path: str, body: object, **options: object) -> requests.Response:
        return self.clients.request(self.name, host, "POST", path, json=body, **options)

    def expect_scores(self, rows: object, probabilities: object) -> None:
        wanted = self.inputs.probabilities[rows]
        if np.shape(probabilities) != wanted.shape or not np.allclose(probabilities, wanted, rtol=0, atol=1e-5):
            raise Violation("WRONG", rows=repr(rows)[:200], got=repr(probabilities)[:200], wanted=repr(wanted)[:200])

    def expect_vectors(self, texts: list[int], data: list[dict]) -> None:
        got, wanted = np.array([one["embedding"] for one in data]), self.inputs.vectors[texts]
        expect(got.shape == wanted.shape and np.allclose(got, wanted, rtol=0, atol=1e-4), True, texts=texts)


class Online(Load):
    """Requests to one node, also while a fault hits it: a model that rolls, a package, a pipeline,
    a table."""

    pause_s = 0.15

    def __init__(self, world: World, host: Host, marks: dict[int, int]) -> None:
        super().__init__(world)
        self.host, self.marks = host, marks

    def step(self, turn: int) -> None:
        name, x = ("roll", "double", "chain", "churn")[turn % 4], random.randrange(len(self.inputs.rows))
        response = self.post(self.host, f"/models/{name}", [self.inputs.rows[x] if name == "churn" else [x]]).json()
        outputs = response["outputs"]
        if name == "churn":
            self.expect_scores([x], [one["probabilities"] for one in outputs])
        elif name == "roll":
            expect(outputs, [[x, self.marks.setdefault(response["version"], outputs[0][-1])]])
        else:
            expect(outputs, [[2 * x + (name == "chain")]])


class Deploys(Load):
    """A new version every minute. Each must answer with its own mark."""

    pause_s = 60

    def __init__(self, world: World, marks: dict[int, int]) -> None:
        super().__init__(world)
        self.marks = marks

    def set_up(self) -> None:
        for name in PYTHON_MODELS:
            self.clients.command("deploy", name, python_model(self.inputs.folder, name))
        self.clients.command("deploy", "churn", self.inputs.churn)
        self.clients.command("deploy", "chat", self.inputs.gguf, "--option", "context=256")
        self.clients.command("app", "set", "chain", "double", "plus")

    def step(self, turn: int) -> None:
        done = self.clients.command("deploy", "roll", python_model(self.inputs.folder, "roll", turn + 2))
        self.journal.latencies[self.name].append(done["seconds"])
        expect(self.marks.setdefault(done["version"], turn + 2), turn + 2, version=done["version"])


class Durable(Load):
    """Each acknowledged request keeps its one random answer: at any node, and when it is sent
    again."""

    def set_up(self) -> None:
        self.acknowledged: dict[int, dict] = {}

    def send(self, x: int, **headers: str) -> dict:
        headers["Idempotency-Key"] = f"soak-{x}"
        return self.post(self.clients.healthy_host(), "/models/stamp", [[x]], headers=headers).json()

    def step(self, turn: int) -> None:
        self.acknowledged[turn] = self.send(turn, **({"Prefer": "respond-async"} if turn % 2 else {}))

    def finish(self) -> None:
        for x, first in self.acknowledged.items():
            again = self.send(x)["outputs"]
            kept = self.clients.request("results", self.clients.healthy_host(), "GET", f"/jobs/{first['job']}").json()
            expect([first.get("outputs", again), kept.get("outputs"), again[0][0]], [again, again, x], job=first["job"])


class Jobs(Load):
    """A slow job is always under way."""

    ROWS = 20_000

    def set_up(self) -> None:
        self.rows, self.results = self.inputs.folder / "rows.csv", self.inputs.folder / "results.jsonl"
        self.rows.write_text("x\n" + "".join(f"{x}\n" for x in range(self.ROWS)))

    def step(self, turn: int) -> None:
        job = self.clients.command("infer", "slow", self.rows, "--no-wait")["job"]
        self.clients.command("results", job, "--output", self.results, timeout_s=400)
        got = [(row["query"], row.get("output")) for row in map(json.loads, self.results.read_text().splitlines())]
        expect(got, [(x, 3 * x) for x in range(self.ROWS)], job=job)
        self.clients.command("forget", job)


class Dashboard(Load):
    """A page that stays open for a while."""

    pause_s = 2

    def step(self, turn: int) -> None:
        host, began = self.clients.healthy_host(), time.monotonic()
        with self.clients.request(self.name, host, "GET", "/api/events", stream=True) as response:
            try:
                if not any(time.monotonic() > began + 30 for _ in response.iter_lines()):
                    raise self.clients.failure(host, began, error="the event stream has ended")
            except requests.RequestException as error:
                raise self.clients.failure(host, began, error=repr(error)) from None


class Tables(Load):
    """A CSV file is scored into a CSV file, with its ids."""

    pause_s = 20

    def step(self, turn: int) -> None:
        scored = self.inputs.folder / "scored.csv"
        job = self.clients.command("infer", "churn", self.inputs.csv, "--keep", "id", "--output", scored)["job"]
        with scored.open() as lines:
            rows = list(csv.DictReader(lines))
        expect([row["id"] for row in rows], [f"{row:07}" for row in range(len(self.inputs.rows))], job=job)
        self.expect_scores(slice(None), [[float(row["probability_no"]), float(row["probability_yes"])] for row in rows])
        self.clients.command("forget", job)


class Feedback(Load):
    """The forest keeps all its predictions, and some get labels. Its accuracy must be exact."""

    pause_s = 15

    def set_up(self) -> None:
        self.clients.command("track", "churn", "classification")
        self.is_correct: list[bool] = []

    def step(self, turn: int) -> None:
        host, began = self.clients.healthy_host(), time.monotonic()
        rows, file = random.sample(range(len(self.inputs.rows)), 20), self.inputs.folder / "labels.csv"
        request = self.post(host, "/models/churn", [self.inputs.rows[row] for row in rows]).headers["X-Request-Id"]
        labels = self.inputs.labels[rows]
        file.write_text("request,row,label\n" + "".join(f"{request},{at},{one}\n" for at, one in enumerate(labels)))
        try:
            expect(self.clients.command("feedback", "churn", file)["matched"], len(rows))
        except Violation as violation:  # a node that fails takes its last predictions with it
            raise self.clients.failure(host, began, **violation.details) from None
        self.is_correct += list(np.array(["no", "yes"])[self.inputs.probabilities[rows].argmax(axis=1)] == labels)

    def finish(self) -> None:
        days = self.clients.request("results", self.clients.healthy_host(), "GET", "/models/churn/accuracy").json()[
            "days"
        ]
        got = [sum(day[name] for day in days) for name in ("rows", "correct")]
        expect(got, [len(self.is_correct), sum(self.is_correct)])


class Embeddings(Load):
    def set_up(self) -> None:
        self.clients.command("deploy", "minilm", self.inputs.minilm)

    def step(self, turn: int) -> None:
        texts = random.sample(range(len(TEXTS)), 1 + turn % 4)
        body = {"model": "minilm", "input": [TEXTS[at] for at in texts]}
        self.expect_vectors(texts, self.post(random.choice(self.clients.hosts), "/v1/embeddings", body).json()["data"])


class Batches(Load):
    """Batches of the OpenAI API. Like OpenAI's clients, it repeats a request whose node has
    failed."""

    pause_s = 30

    def call(self, method: str, path: str, key: str = "", **options: object) -> requests.Response:
        headers = {"Idempotency-Key": key} if key else {}
        while True:
            try:
                return self.clients.request(
                    self.name, self.clients.healthy_host(), method, path, headers=headers, **options
                )
            except Excused:
                self.journal.count("batches: repeated at another node")

    def step(self, turn: int) -> None:
        url = "/v1/embeddings"
        lines = "\n".join(
            json.dumps({"custom_id": str(at), "method": "POST", "url": url, "body": {"model": "minilm", "input": text}})
            for at, text in enumerate(TEXTS)
        )
        upload = {"files": {"file": ("in.jsonl", lines)}, "data": {"purpose": "batch"}}
        file = self.call("POST", "/v1/files", f"file-{turn}", **upload).json()["id"]
        body = {"input_file_id": file, "endpoint": url, "completion_window": "24h"}
        batch = self.call("POST", "/v1/batches", f"batch-{turn}", json=body).json()

        def has_ended() -> bool:
            batch.update(self.call("GET", f"/v1/batches/{batch['id']}").json())
            return batch["status"] not in ("validating", "in_progress")

        until(has_ended, batch["id"], 400)
        expect((batch["status"], batch["error_file_id"]), ("completed", None), batch=batch)
        results = [
            json.loads(line) for line in self.call("GET", f"/v1/files/{batch['output_file_id']}/content").iter_lines()
        ]
        expect([one["custom_id"] for one in results], [str(at) for at in range(len(TEXTS))])
        self.expect_vectors(list(range(len(TEXTS))), [one["response"]["body"]["data"][0] for one in results])


class LimitedKey(Load):
    """A key for one model gets that model's answers, and nothing else, at any node."""

    def set_up(self) -> None:
        key = self.clients.command("token", "new", "--http", "shop", "--allow", "predict", "--model", "churn")
        self.headers = {"Authorization": f"Bearer {key['token']}"}

    def step(self, turn: int) -> None:
        host, row = random.choice(self.clients.hosts), random.randrange(len(self.inputs.rows))
        outputs = self.post(host, "/models/churn", [self.inputs.rows[row]], headers=self.headers).json()["outputs"]
        self.expect_scores([row], [output["probabilities"] for output in outputs])
        chat = {"model": "chat", "max_tokens": 1, "messages": [{"role": "user", "content": "Hello"}]}
        path, body = (
            ("/models/double", [[1]]),
            ("/api/score/churn", [self.inputs.rows[row]]),
            ("/v1/messages", chat),
            ("/v1/responses", {"model": "chat", "input": "Hello"}),
        )[turn % 4]
        expect(self.post(host, path, body, headers=self.headers, refusal=403).status_code, 403, path=path)


class Placed(Load):
    """A model that requires a label answers at any node, and never moves to one without it."""

    NODES = ("n2", "n3")

    def set_up(self) -> None:
        self.clients.command("deploy", "placed", self.inputs.folder / "plus", "--require", "big")

    def step(self, turn: int) -> None:
        outputs = self.post(random.choice(self.clients.hosts), "/models/placed", [[turn]]).json()["outputs"]
        expect(outputs, [[turn + 1]])
        if turn % 10 == 0:
            (model,) = (model for model in self.clients.command("models") if model["model"] == "placed")
            expect(set(model["workers"]) - set(self.NODES), set())


class Stream(Load):
    """Rows go from one Redis stream through the forest to another. Each must arrive at least
    once."""

    MESSAGES = 20

    def set_up(self) -> None:
        self.redis, self.position = redis.Redis(CLIENT, REDIS_PORT, protocol=2), "0"
        self.missing: set[int] = set()
        url = f"redis://{CLIENT}:{REDIS_PORT}"
        self.clients.command("stream", "add", "scores", "churn", "--from", f"{url}/in", "--to", f"{url}/out")

    def step(self, turn: int) -> None:
        for key in range(turn * self.MESSAGES, (turn + 1) * self.MESSAGES):
            self.missing.add(key)
            self.redis.xadd("in", {"key": key, "value": json.dumps(self.inputs.rows[key % len(self.inputs.rows)])})
        self.read()

    def read(self) -> bool:
        for _, entries in self.redis.xread({"out": self.position}):
            for self.position, fields in entries:
                key, outputs = int(fields[b"key"]), json.loads(fields[b"value"])["outputs"]
                self.journal.count("stream: messages" if key in self.missing else "stream: duplicates")
                self.missing.discard(key)
                self.expect_scores([key % len(self.inputs.rows)], [one["probabilities"] for one in outputs])
        return not self.missing

    def finish(self) -> None:
        try:
            until(self.read, "the stream's outputs")
        except TimeoutError:
            raise Violation("LOST", missing=len(self.missing), dead_letters=self.redis.xlen("out.dlq")) from None
