"""Keys in SQLite. Each thread keeps its connection."""

import os
import sqlite3
import threading


class Store:
    def __init__(self, journal_mode, synchronous):
        self._pragmas = f"PRAGMA journal_mode = {journal_mode}; PRAGMA synchronous = {synchronous};"
        self._own, self._writing = threading.local(), threading.Lock()
        os.makedirs("data", exist_ok=True)
        self._connection().execute("CREATE TABLE IF NOT EXISTS notes (number INTEGER PRIMARY KEY, key UNIQUE, body)")

    def _connection(self):
        if not hasattr(self._own, "connection"):
            connection = sqlite3.connect("data/notes.db", timeout=30, isolation_level=None)
            connection.executescript(self._pragmas)
            self._own.connection = connection
        return self._own.connection

    def add(self, key):
        with self._writing:  # SQLite's own waiting sleeps, which would hide the cost of a write
            return self._connection().execute("INSERT INTO notes VALUES (NULL, ?, randomblob(200))", [key]).lastrowid

    def newest(self):
        rows = self._connection().execute("SELECT number, key FROM notes ORDER BY number DESC LIMIT 10").fetchall()
        return rows[0][0] if rows else 0

    def check(self):
        with self._writing:
            keys = [key for (key,) in self._connection().execute("SELECT key FROM notes")]
            return keys, [text for (text,) in self._connection().execute("PRAGMA integrity_check") if text != "ok"]
