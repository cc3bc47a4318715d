"""Hooks into the libraries of a model's own process, for plugins/runtimes/in_place."""
