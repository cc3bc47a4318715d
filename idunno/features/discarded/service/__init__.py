"""Serves the sets of all nodes, and settles and reports the data that no volume has."""
