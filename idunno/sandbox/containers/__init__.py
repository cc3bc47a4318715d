"""Runs Podman for a node (decision 91)."""
