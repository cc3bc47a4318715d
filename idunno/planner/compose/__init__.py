"""Reads a project as `docker compose up` does (`idunno docs compose`)."""
