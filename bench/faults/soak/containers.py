"""An app in a container, which gets requests and new images."""

from __future__ import annotations

import random

from bench.faults.soak.journal import expect
from bench.faults.soak.loads import Load
from tests.containers.engine import BUSYBOX, write_files

ROUTE = "/cgi-bin/triple"
DOCKERFILE = f"""FROM {BUSYBOX}
COPY triple /www{ROUTE}
EXPOSE 8000
CMD ["httpd", "-f", "-p", "8000", "-h", "/www"]
"""
HANDLER = r"""#!/bin/sh
x=$(head -c "$CONTENT_LENGTH" | tr -cd 0-9)
printf 'Content-Type: application/json\r\n\r\n{"y": %d, "image": MARK}' $((3 * x))
"""
REQUESTS_PER_IMAGE = 500
SWITCH_REQUESTS = 10
"""So many requests after a deploy may meet a gateway that has not yet heard of it."""


class Container(Load):
    """Requests to the declared route, which must also succeed when their worker dies."""

    pause_s = 0.3

    def set_up(self) -> None:
        self.deploy(0)

    def deploy(self, mark: int) -> None:
        files = {"Dockerfile": DOCKERFILE, "triple": HANDLER.replace("MARK", str(mark))}
        project = write_files(self.inputs.folder / "boxed", files)
        self.clients.command("deploy", "boxed", project, "--container", "--route", ROUTE)
        self.mark = mark

    def step(self, turn: int) -> None:
        if turn and not turn % REQUESTS_PER_IMAGE:
            self.deploy(turn)
        x = random.randrange(1_000_000)
        response = self.post(self.clients.healthy_host(), f"/web/boxed{ROUTE}", {"x": x}).json()
        expect(response["y"], 3 * x)
        if turn >= self.mark + SWITCH_REQUESTS:
            expect(response["image"], self.mark)
