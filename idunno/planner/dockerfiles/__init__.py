"""The Dockerfile for a project that has none. `writing.py` puts its parts together."""
