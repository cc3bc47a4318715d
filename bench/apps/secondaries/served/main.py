"""The app under test. It knows nothing of idunno, and STORE chooses where it keeps its keys.

Each store numbers its writes, so two writers or a lost write show as a number that is given twice.
"""

import importlib
import os

import flask

PROCESS = os.urandom(6).hex()
module, *settings = os.environ["STORE"].split(",")
store = importlib.import_module(f"in_{module}").Store(*settings)
app = flask.Flask(__name__)


@app.post("/add")
def add():
    return {"process": PROCESS, "number": store.add(flask.request.args.get("key") or os.urandom(8).hex())}


@app.post("/newest")
def newest():
    return {"process": PROCESS, "number": store.newest()}


@app.post("/check")
def check():
    keys, faults = store.check()
    return {"keys": keys, "faults": faults, "number": store.newest()}


@app.post("/do/<action>")
def do(action):
    return {"result": getattr(store, action)(**flask.request.args)}
