# Serves the dashboard with the scenes in place of a cluster. To work on the pages:
#
#     python -m tests.browser.stand_in two-dead
from __future__ import annotations

import sys
import threading
import time
from contextlib import suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from importlib.resources import files
from urllib.parse import parse_qsl, unquote, urlsplit

import msgspec

from idunno.features.audit.api import AuditEntry, AuditPage
from idunno.features.config.api import Setting
from idunno.features.dashboard.core.log_lines import ShownLine
from idunno.features.dashboard.core.snapshot import changes
from idunno.features.dashboard.routes.pages import CONTENT_TYPES, POLICY
from idunno.features.drift.api import ColumnDifference, ColumnProfile, Drift, DriftDay
from idunno.features.model_logs.api import ModelLog, ModelLogLine
from idunno.features.training.api import TrainingInfo
from idunno.models.signature import TensorSpec
from tests.browser.scenes import SCENES, model_page, snapshot


class StandIn(ThreadingHTTPServer):
    daemon_threads = True
    request_queue_size = 64  # a page asks for all its modules at once

    def __init__(self, scene: str = "calm") -> None:
        super().__init__(("127.0.0.1", 0), Handler)
        self.url, self.scene = f"http://127.0.0.1:{self.server_port}", SCENES[scene]
        self.posted, self.posted_to = [], []
        self.is_gone = threading.Event()


class Handler(BaseHTTPRequestHandler):
    server: StandIn

    def do_GET(self):
        url, scene = urlsplit(self.path), self.server.scene
        if url.path == "/api/snapshot":
            self.answer(snapshot(scene, time.time()))
        elif url.path == "/api/events":
            with suppress(ConnectionError):
                self.events(scene)
        elif url.path.endswith("/log"):
            at = int(dict(parse_qsl(url.query)).get("n1", 0)) + 1
            line = ModelLogLine("2026-03-02T10:00:00.000Z", "n1", 2, 71, f"line {at}{scene.mark}")
            self.answer(ModelLog([line], {"n1": at}))
        elif url.path.endswith("/page"):
            self.answer(model_page(scene, time.time()))
        elif url.path.endswith("/settings"):
            settings = [Setting("env.GREETING", f"hello{scene.mark}", "config"), Setting("secret.TOKEN", "", "deploy")]
            self.answer({"model": "m", "version": 2, "settings": settings})
        elif url.path.startswith("/api/models/"):
            self.answer(about(unquote(url.path.removeprefix("/api/models/")), scene.mark))
        elif url.path == "/api/trainings":
            failed = TrainingInfo(
                "train-1", "churn", "ana", "failed", "2026-03-02T10:00:00Z", reason=f"line 3{scene.mark}"
            )
            self.answer({"trainings": [failed] * bool(scene.models)})
        elif url.path == "/api/audit":
            entry = AuditEntry(1, "2026-03-02T10:00:00.000Z", "ana", "0a1b2c3d4e5f", "file.put", f"a{scene.mark}", "")
            self.answer(AuditPage([entry], more=True))
        elif url.path == "/api/logs":
            self.answer(logs(dict(parse_qsl(url.query))["pattern"], scene.mark))
        else:
            name = url.path.removeprefix("/dashboard/") if url.path != "/" else "index.html"
            self.head(CONTENT_TYPES[name.rpartition(".")[2]].decode())
            self.wfile.write((files("idunno.features.dashboard") / "pages" / name.replace("..", "")).read_bytes())

    def do_POST(self):
        self.server.posted.append(self.rfile.read(int(self.headers["Content-Length"])))
        self.server.posted_to.append(self.path)
        if self.path == "/api/chat":
            return self.chat(b"break" in self.server.posted[-1])
        best = [{"label": f"cat{self.server.scene.mark}", "score": 0.9}, {"label": "dog", "score": 0.1}]
        output = [2**53 + 1] if self.path.endswith("/iris") else best
        return self.answer({"model": "m", "version": 2, "outputs": [output], "workers": ["n1"], "seconds": 0.1})

    def chat(self, breaks):
        self.head("text/event-stream")
        events = [{"choices": [{"delta": {"content": text}}]} for text in ("<b>Hé", "llo</b>")]
        for event in [*events, {"choices": [], "usage": {"completion_tokens": 2}}]:
            self.wfile.write(b"data: %b\n\n" % msgspec.json.encode(event))
        self.wfile.write(b"" if breaks else b"data: [DONE]\n\n")

    def events(self, scene):
        self.head("text/event-stream")
        before = None
        while not self.server.is_gone.is_set():
            now = snapshot(scene, time.time())
            self.wfile.write(b"data: %b\n\n" % msgspec.json.encode(changes(before, now)))
            before = now
            self.server.is_gone.wait(1.0)

    def head(self, kind):
        self.send_response(200)
        self.send_header("Content-Type", kind)
        self.send_header("Content-Security-Policy", POLICY.decode())
        self.end_headers()

    def answer(self, value):
        self.head("application/json")
        self.wfile.write(msgspec.json.encode(value))

    def log_message(self, *_):
        pass


def about(model, mark):
    columns = ("sepal length", "sepal width", f"petal length{mark}", "petal width")
    port = (
        TensorSpec("text", "text", (None,), 0)
        if model.startswith("topic")
        else TensorSpec("x", "float32", (None, 4), 0, columns=columns)
    )
    difference = ColumnDifference(columns[2], "input", f"'a{mark}' in 40 %, before in 2 %")
    days = [DriftDay("2026-03-02", 2, 900, True, [difference]), DriftDay("2026-03-01", 2, 800, False, [])]
    profile = [ColumnProfile(name, "input", 0.1, 1.0, 4.0, 7.0, {f"a{mark}": 0.4}) for name in columns]
    quality = Drift(model, days, profile, [])
    return {
        "inputs": [msgspec.structs.asdict(port)],
        "pictures": model.startswith("digits"),
        "samples": {"sepal width": 3},
        "labels": [],
        "chat": model == "model-3",
        "audio": model == "model-4",
        "quality": quality,
    }


def logs(pattern, mark):
    if pattern == "([":
        return {"error": "this is not a pattern", "code": "invalid-argument"}
    lines = [ShownLine("n2", "2026-03-02T10:00:00.000Z", "warning", f"worker: attempt failed{mark}", True)]
    gone = {"n2": {"holder": "n3", "until": ""}}
    return {
        "matches": lines,
        "counts": {"n2": 1},
        "seconds": 0.04,
        "truncated": False,
        "unreachable": {"n2": ""},
        "gone": gone,
    }


if __name__ == "__main__":
    server = StandIn(*sys.argv[1:2])
    sys.stdout.write(f"{server.url}  (scenes: {', '.join(SCENES)})\n")
    server.serve_forever()
