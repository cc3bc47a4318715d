"""The cells of the matrix, and a pairwise sample of them."""

import itertools
import random
from typing import NamedTuple


class Target(NamedTuple):
    deployment: str
    """Empty for the node's own routes."""
    directions: tuple[str, ...] = ("download",)
    home: int = 0
    """The index of the node that runs it."""


BOTH = ("download", "upload")
TARGETS = {
    "app": Target("app", BOTH),
    "app-events": Target("app"),
    "app-broken": Target("app"),
    "app-broken-events": Target("app"),
    "container": Target("box", BOTH),
    "container-unbuffered": Target("box", ("upload",)),
    "container-events": Target("box"),
    "container-broken": Target("box"),
    "container-broken-events": Target("box"),
    "websocket": Target("box", BOTH),
    "model": Target("model", BOTH),
    "model-events": Target("model"),
    "files": Target("", BOTH),
    "results": Target(""),
    "container-elsewhere": Target("caller2", home=1),
}
WEB_APPS = ("app", "box", "caller2")
PATHS = ("plain", "tls", "h2", "h2-wide", "link")
"""With `h2`, flow control holds a response back. With `h2-wide`, as in a browser, only TCP does."""
NODES = ("own", "other")
CLIENTS = ("fast", "slow", "paused", "close", "http10", "vanished")
SPANNING = ("deploy", "stop")
"""Slow clients, during whose download the app is deployed, or the first node stops."""


class Cell(NamedTuple):
    target: str
    direction: str
    client: str
    path: str
    node: str

    def __str__(self):
        return "/".join(self)

    @property
    def deployment(self):
        return TARGETS[self.target].deployment

    @property
    def entry(self):
        """The index of the node that the client calls."""
        home = TARGETS[self.target].home
        return home if self.node == "own" else 1 - home

    @property
    def is_broken(self):
        return "broken" in self.target

    @property
    def is_h2(self):
        return self.path.startswith("h2")


def matrix():
    """Shuffled, so that neighbours use different targets and addresses."""
    transfers = [(name, direction) for name, target in TARGETS.items() for direction in target.directions]
    combinations = itertools.product(transfers, CLIENTS + SPANNING, PATHS, NODES)
    cells = [cell for transfer, *rest in combinations if _exists(cell := Cell(*transfer, *rest))]
    random.Random(0).shuffle(cells)
    return cells


def _exists(cell):
    is_closing = cell.client in ("close", "http10")
    if cell.target == "container-elsewhere":  # the node that stops only passes it on
        return (cell.client, cell.node) == ("stop", "other") and cell.path != "link"
    if cell.client in SPANNING:
        # The gateway takes the app's plain response whole. The others stay in their process.
        return (
            cell.target in ("app", "app-events", "container") and cell.direction == "download" and cell.path != "link"
        )
    if cell.is_h2 and (is_closing or cell.deployment not in WEB_APPS or cell.target == "websocket"):
        return False
    if cell.path == "h2-wide" and cell.direction == "upload":
        return False
    if cell.path == "link" and not cell.deployment:
        return False
    if cell.is_broken:
        return cell.client in ("fast", "close", "http10")
    if cell.target == "websocket":  # each ends with a close
        return not is_closing
    if cell.client == "http10":  # it has no chunks
        return (cell.target, cell.direction) not in (("container-unbuffered", "upload"), ("files", "download"))
    if (cell.client, cell.direction) == ("vanished", "download"):  # no code of a user sees these end
        return cell.target not in ("model", "files", "results")
    return True


def pairwise(cells):
    """Few cells that have every pair of values which any of `cells` has."""
    pairs = {cell: set(itertools.combinations(enumerate(cell), 2)) for cell in cells}
    missing, sample = set().union(*pairs.values()), []
    while missing:
        sample.append(max(cells, key=lambda cell: len(pairs[cell] & missing)))
        missing -= pairs[sample[-1]]
    return sample
