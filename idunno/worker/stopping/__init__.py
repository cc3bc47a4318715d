"""The orderly stop of a worker's processes."""
