"""Migrates a Django app's SQLite databases during its load, in the app's own process.

An image's Python 3.7 may run all of this but mounts.py.
"""
