"""Gives a container its GPUs."""
