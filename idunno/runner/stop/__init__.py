"""A process's side of its orderly stop. The agent keeps the time (worker/child/stops.py)."""
