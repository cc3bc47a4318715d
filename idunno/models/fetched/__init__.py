"""The files that a project downloads when it starts, as a part of its version."""
