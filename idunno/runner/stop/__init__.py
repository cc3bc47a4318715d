"""A process's side of its orderly stop. The agent keeps the time (worker/stopping/stops.py)."""
