"""Divides a worker's cores among the processes and threads of stateless apps (decision 108)."""
