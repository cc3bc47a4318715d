"""Hooks into the libraries of a model's own process, for runtimes/in_place."""
