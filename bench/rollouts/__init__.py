"""Canaries and accuracy tracking."""
