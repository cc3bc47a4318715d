"""The guest's web app. It keeps notes in SQLite, and tries ports of its machine."""

import socket
import sqlite3
from contextlib import closing
from pathlib import Path

from flask import Flask

app = Flask(__name__)
Path("data").mkdir(exist_ok=True)


def execute(statement, *values):
    with closing(sqlite3.connect("data/notes.db", isolation_level=None)) as database:
        database.execute("pragma synchronous = extra")  # with less, SQLite itself may lose its last commit
        database.execute("create table if not exists notes (text)")
        return [text for (text,) in database.execute(statement, values)]


@app.get("/notes")
def notes():
    return execute("select text from notes")


@app.post("/notes/<text>")
def add(text):
    return execute("insert into notes values (?)", text)


@app.get("/ports/<int:port>")
def read_port(port):
    try:
        with socket.create_connection(("localhost", port), timeout=30) as server:
            return {"read": server.recv(100).decode()}
    except OSError as error:
        return {"error": str(error)}
