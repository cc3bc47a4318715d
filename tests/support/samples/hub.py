# The part of the Hugging Face Hub's API that a download uses, on loopback.
from __future__ import annotations

import hashlib
import json
import threading
from dataclasses import dataclass, field
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from urllib.parse import unquote, urlsplit

TOKEN = "hf_" + "secret" * 5


@dataclass
class Repository:
    commits: dict[str, dict[str, bytes]] = field(default_factory=dict)
    refs: dict[str, str] = field(default_factory=dict)
    access: str = "public"  # or gated, private
    task: str | None = None


class Hub(ThreadingHTTPServer):
    def __init__(self, home: Path) -> None:
        super().__init__(("127.0.0.1", 0), _Handler)
        self.url, self.cache = f"http://127.0.0.1:{self.server_port}", home / "hub"
        self.variables = {"HF_ENDPOINT": self.url, "HF_HOME": str(home), "HF_HUB_CACHE": str(self.cache)}
        self.repositories: dict[str, Repository] = {}
        self.requests: list[tuple[str, str, dict[str, str]]] = []
        self.status = 0  # of all responses
        self.stalls = ""  # the file whose second half is not sent
        self.closed = threading.Event()

    def __enter__(self) -> Hub:
        threading.Thread(target=self.serve_forever, args=(0.01,), daemon=True).start()
        return self

    def __exit__(self, *_) -> None:
        self.closed.set()
        self.shutdown()
        self.server_close()

    def commit(self, name: str, files: dict, ref: str = "main", **settings) -> str:
        contents = {path: one if isinstance(one, bytes) else json.dumps(one).encode() for path, one in files.items()}
        repository = self.repositories.setdefault(name, Repository(**settings))
        commit = repository.refs[ref] = hashlib.sha1(f"{name} {len(repository.commits)}".encode()).hexdigest()
        repository.commits[commit] = contents
        return commit

    def asked_for(self) -> set[str]:
        """The names of the files."""
        return {path.split("/", 5)[5] for _, path, _ in self.requests if "/resolve/" in path}


class _Handler(BaseHTTPRequestHandler):
    server: Hub

    def log_message(self, *_) -> None:
        pass

    def do_GET(self) -> None:
        hub, path = self.server, urlsplit(self.path).path
        hub.requests.append((self.command, path, {name.lower(): value for name, value in self.headers.items()}))
        if hub.status:
            return self._send(hub.status, {})
        org, name, action, revision, *file = [*map(unquote, path.removeprefix("/api/models")[1:].split("/")), "", ""]
        repository, may = hub.repositories.get(f"{org}/{name}"), self.headers["Authorization"] == f"Bearer {TOKEN}"
        if repository is None or (repository.access == "private" and not may):
            return self._send(404 if may else 401, {}, {"X-Error-Code": "RepoNotFound"})
        commit = repository.refs.get(revision or "main", revision)
        if (files := repository.commits.get(commit)) is None:
            return self._send(404, {}, {"X-Error-Code": "RevisionNotFound"})
        if action == "tree":
            entries = [{"type": "file", "path": one, "size": len(files[one]), "oid": "0"} for one in files]
            return self._send(200, [{"type": "directory", "path": "onnx", "oid": "0"}, *entries])
        if action != "resolve":
            return self._send(200, {"id": f"{org}/{name}", "sha": commit, "pipeline_tag": repository.task})
        if repository.access == "gated" and not may:
            return self._send(401, {}, {"X-Error-Code": "GatedRepo"})
        if (content := files.get(wanted := "/".join(filter(None, file)))) is None:
            return self._send(404, {}, {"X-Error-Code": "EntryNotFound", "X-Repo-Commit": commit})
        headers = {"X-Repo-Commit": commit, "ETag": f'"{hashlib.sha256(content).hexdigest()}"'}
        return self._send(200, content, headers, stalls=wanted == hub.stalls)

    do_HEAD = do_GET

    def _send(self, status, body, headers=(), *, stalls=False) -> None:
        content = body if isinstance(body, bytes) else json.dumps(body).encode()
        self.send_response(status)
        for name, value in {"Content-Length": len(content), **dict(headers)}.items():
            self.send_header(name, str(value))
        self.end_headers()
        if self.command == "GET":
            self.wfile.write(content[: len(content) // 2] if stalls else content)
            if stalls:
                self.server.closed.wait(60)
