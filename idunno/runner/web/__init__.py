"""Serves the requests of gateways in the event loop of a web app."""
