"""Reads a project as `docker compose up` does (docs/reference/compose.md)."""
