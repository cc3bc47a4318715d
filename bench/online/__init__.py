"""Requests through the gateway."""
