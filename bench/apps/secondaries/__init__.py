"""Volumes with a secondary: losses, fencing, rates, fills and restarts."""
