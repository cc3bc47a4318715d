"""Grants of TCP ports, to which the models of a user may then connect."""
