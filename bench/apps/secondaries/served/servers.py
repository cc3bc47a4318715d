"""A database server beside the app, in its container."""

import atexit
import subprocess
import time


def start(command, stop_signal, probe, not_ready):
    """Returns once `probe` no longer raises `not_ready`. The server stops with this process."""
    server = subprocess.Popen(command)
    atexit.register(lambda: (server.send_signal(stop_signal), server.wait()))
    while server.poll() is None:
        try:
            return probe()
        except not_ready:
            time.sleep(0.05)
    raise SystemExit(f"{command[0]} has ended with {server.returncode}")
