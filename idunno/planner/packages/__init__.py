"""Turns the package lists and locks of a project into the requirements.txt of its version."""
