"""Turns a project folder, as its owner keeps it, into the files of a version."""
