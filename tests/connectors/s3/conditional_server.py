"""Gives the mock S3 real ETags, and one of the ways in which servers treat conditions."""

from __future__ import annotations

import hashlib
import re

from tests.connectors.s3.mock_aws import Handler, error

LACKING = ("ignores", "501")
MANNERS = ("enforces", *LACKING)


def tag(content):
    return hashlib.md5(content).hexdigest()


class Conditions:
    """`manners` are by the start of BUCKET/KEY. `faults` are for the next PUTs and DELETEs. Each
    gets a function that serves the request, and returns the response."""

    def __init__(self, server, monkeypatch):
        self.objects, self.manners, self.faults = server.objects, {}, []
        self.requests = []  # the method, the path and the condition
        self._metadata, self._serve = {}, Handler.s3
        monkeypatch.setattr(Handler, "s3", lambda handler, path: self._respond(handler, path))

    def puts(self):
        return [condition for method, _, condition in self.requests if method == "PUT"]

    def _respond(self, handler, path):
        condition = handler.headers.get("If-None-Match") or handler.headers.get("If-Match", "")
        self.requests.append((handler.command, path, condition))
        if handler.command not in ("PUT", "DELETE"):
            return self._tagged(handler, path)
        fault = self.faults.pop(0) if self.faults else lambda serve: serve()
        return fault(lambda: self._change(handler, path, condition))

    def _change(self, handler, path, condition):
        manner = next((manner for start, manner in self.manners.items() if path.startswith(start)), "enforces")
        if handler.command == "DELETE" and path not in self.objects:
            return 204, "", {}
        if condition and manner == "501":
            return error(501, "NotImplemented")
        valid = f'"{tag(self.objects[path])}"' if path in self.objects else "*"
        if condition and manner == "enforces" and condition != valid:
            return error(412, "PreconditionFailed")
        self._metadata[path] = {name: text for name, text in handler.headers.items() if name.startswith("x-amz-meta-")}
        return self._tagged(handler, path)

    def _tagged(self, handler, path):
        status, body, headers = self._serve(handler, path)
        if path in self.objects:
            return status, body, headers | self._metadata.get(path, {}) | {"ETag": f'"{tag(self.objects[path])}"'}
        if isinstance(body, str):  # a listing
            bucket = path.partition("/")[0]
            body = re.sub(
                r'(<Key>(.*?)</Key>.*?<ETag>)"1"',
                lambda found: f'{found[1]}"{tag(self.objects.get(f"{bucket}/{found[2]}", b""))}"',
                body,
            )
        return status, body, headers
