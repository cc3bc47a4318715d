"""A web app's health and statistics are kept by route."""

import itertools

import pytest
from msgspec.structs import replace

from idunno.base.errors import NotReady
from idunno.gateway.control.messages import Address
from idunno.gateway.inference.core.route_table import ROUTES_MAX
from idunno.runner.signatures.path_words import path_words

OWN = Address("web:shop")
WORDS = ("users", "orders", "score")


class App:
    def __init__(self, front, **signature):
        self.front, route = front, front.backend.routes["shop"]
        front.backend.routes["shop"] = replace(route, version=1, signature=replace(route.signature, **signature))

    def call(self, line, status=200, times=1):
        for _ in range(times):
            self.front.send(line)
            self.front.respond(status=status)

    def failing(self):
        return [one.route for one in self.front.service.failing()]

    def counts(self):
        return next(one for one in self.front.service.counts() if one.model == "shop")

    def rows(self):
        return [(row.route, row.requests, row.errors, row.is_failing) for row in self.counts().routes]


@pytest.mark.parametrize(
    ("signature", "name"), [({"path_words": WORDS}, "/score"), ({"route": "/score"}, "/score"), ({}, "/*")]
)
def test_only_a_route_itself_closes_its_problem(at, signature, name):
    app = App(at(OWN), **signature)
    app.call("POST /score", 500, times=3)
    for line, status in (("POST /ping", 200), ("GET /score", 200), ("POST /score", 422)):
        app.call(line, status, times=9)
    assert app.failing() == [f"POST {name}"]
    assert [row.route for row in app.counts().routes if row.is_failing] == [name]
    assert app.counts().stats.faults == 3
    app.call("POST /score", times=3)
    assert app.failing() == []


def test_ids_and_unknown_paths_take_no_rows_and_are_not_shown(at):
    app = App(at(OWN), path_words=WORDS)
    for name in map("".join, itertools.permutations("abcde")):
        app.call(f"GET /{name}", 404)
        app.call(f"GET /users/{name}/orders?of={name}", 500)
    assert app.failing() == ["GET /users/*/orders"]
    assert app.rows() == [("/users/*/orders", 120, 120, True), ("(other)", 120, 0, False)]


@pytest.mark.parametrize("status", [200, 500])
def test_a_full_table_hides_no_dead_route(at, status):
    app = App(at(OWN), path_words=WORDS)
    for number, words in enumerate(itertools.product(WORDS, repeat=5)):
        app.call("GET /" + "/".join(words), status)
        if number in (100, 110, 200):
            app.call("POST /score", 500)
    assert app.failing() == ["POST /score"]
    assert ("/score", 3, 3, True) in app.rows()
    assert (len(app.rows()), sum(row[1] for row in app.rows())) == (ROUTES_MAX + 1, 246)


def test_any_route_shows_that_an_app_without_a_process_is_back(at):
    app = App(at(OWN), path_words=WORDS)
    for word in WORDS:
        app.front.send(f"GET /{word}")
        app.front.exchanges[-1].failed(NotReady("no process"))
    assert app.failing() == [""]
    app.call("GET /")
    assert app.failing() == []


def test_the_words_of_paths_come_from_the_sources(tmp_path):
    (tmp_path / "main.py").write_text("""get("/users/{name}/orders"); path('shop/<int:id>/'); f"/{KEY}"; "ann" """)
    assert path_words(tmp_path) == ("users", "orders", "shop")
