"""A runner that only runs a script or command in its container, and exits with its status.

SIGTERM makes it stop the container.
"""

import json
import os
import signal
import sys

from idunno.models.hosted.containers import Container
from idunno.sandbox.child import container


def main():
    script, variables, own_ports, compose = json.loads(sys.stdin.readline())
    app = container.current()
    signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGTERM])
    command = ["sh", "-c", script] if isinstance(script, str) else script
    app.start(variables, Container("", "", command, **compose), own_ports)
    while app.wait(0) is None:
        if signal.sigtimedwait([signal.SIGTERM], 0.02):
            app.stop(1000)
    os._exit(app.wait())
