"""A runner that only runs a shell script in its container, and exits with the script's status."""

import json
import os
import sys

from idunno.sandbox.child import container


def main():
    script, variables, own_ports = json.loads(sys.stdin.readline())
    app = container.current()
    app.start(variables, ["sh", "-c", script], own_ports)
    os._exit(app.wait())
