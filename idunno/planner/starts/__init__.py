"""Readers of the ways in which a project says how it starts. They take text, and run nothing."""
