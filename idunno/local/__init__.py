"""Runs a model on the caller's machine, outside any sandbox (decision 59)."""
