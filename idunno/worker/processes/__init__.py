"""The records of a worker's processes, and why they stop."""
