"""Serves an app in a container, as an HTTP client of its port."""
