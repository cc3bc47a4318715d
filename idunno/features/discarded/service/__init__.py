"""Serves the sets of all nodes, and reports databases outside a volume."""
