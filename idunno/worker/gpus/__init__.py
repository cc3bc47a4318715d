"""Containers on reserved GPUs."""
