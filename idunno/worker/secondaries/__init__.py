"""Pairs each volume with a secondary, and promotes that (decision 126)."""
