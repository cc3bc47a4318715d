"""What a worker does about the health of its processes (decision 84)."""
