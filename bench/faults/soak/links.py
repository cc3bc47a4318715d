"""An app in a container, which calls another container and a model through links."""

from __future__ import annotations

import random
import time

from bench.faults.soak import containers
from bench.faults.soak.journal import Violation, expect
from bench.faults.soak.loads import Load
from tests.containers.engine import BUSYBOX, write_files

ROUTE = "/cgi-bin/relay"
DOCKERFILE = f"""FROM {BUSYBOX}
COPY relay /www{ROUTE}
EXPOSE 5000
CMD ["httpd", "-f", "-p", "5000", "-h", "/www"]
"""
HANDLER = r"""#!/bin/sh
x=$(head -c "$CONTENT_LENGTH" | tr -cd 0-9)
post() { wget -qO- --header 'Content-Type: application/json' --post-data "$2" "$1" 2>&1; }
call() {
    answer=$(post "$@") && return
    errors="$errors $1: $answer"
    answer=$(post "$@") || answer=null
}
call http://api:8000TARGET_ROUTE "{\"x\": $x}"
app=$answer
call http://placed/models/placed "[[$x]]"
printf 'Content-Type: application/json\r\n\r\n'
printf '{"app": %s, "model": %s, "errors": "%s"}' "$app" "$answer" "$(echo "$errors" | tr -d '"\\\r\n')"
""".replace("TARGET_ROUTE", containers.ROUTE)


class Links(Load):
    """The caller must pass on the right answers of both targets. n1 has no replica of the model.

    A gateway's restart ends a link's open connections, so the caller repeats a failed call once.
    That is allowed only during a fault, and the second call must succeed.
    """

    pause_s = 0.3

    def set_up(self) -> None:
        project = write_files(self.inputs.folder / "caller", {"Dockerfile": DOCKERFILE, "relay": HANDLER})
        self.clients.command("config", "caller", "--link", "api=boxed:8000", "--link", "placed:80")
        self.clients.command("deploy", "caller", project, "--container", "--route", ROUTE)

    def step(self, turn: int) -> None:
        host, began = self.clients.healthy_host(), time.monotonic()
        x = random.randrange(1_000_000)
        response = self.post(host, f"/web/caller{ROUTE}", {"x": x}).json()
        if response["app"] is None or response["model"] is None:
            raise self.clients.failure(host, began, error=response["errors"])
        expect(response["app"]["y"], 3 * x)
        expect(response["model"]["outputs"], [[x + 1]])
        if response["errors"]:
            if self.journal.was_calm(began):
                raise Violation("FAILED", node=host.name, error=response["errors"])
            self.journal.note("links: repeated during a fault", node=host.name, error=response["errors"])
