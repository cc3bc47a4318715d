"""Turns the findings of a deploy into the command to print."""
