from idunno.features.dashboard.core import model_traffic
from idunno.features.dashboard.core.model_traffic import ModelTraffic
from idunno.features.dashboard.core.traffic import Traffic, fine_charts
from idunno.features.dashboard.service.model_pages import summed_routes
from idunno.gateway.inference.core.route_table import RouteStats

BURST = Traffic(5.0, failed=2, classes=(8,))


def test_a_models_chart_sums_the_nodes_and_tells_idle_steps_from_unknown_ones():
    node = ModelTraffic(10, 90)
    node.add({"m": BURST, "other": BURST}, 5, 1005)
    node.add({}, 5, 1010)
    node.add({"other": BURST}, 10, 1020)
    charts = fine_charts([node.of("m")] * 2, 1019, [0.1])
    assert (charts.rate[-3:], charts.faults[-3:]) == ([None, 2.0, 0.0], [None, 4, 0])
    node.forget("m")
    assert not any(step.requests for step in node.of("m").values())


def test_the_period_ends_and_many_models_shorten_it(monkeypatch):
    monkeypatch.setattr(model_traffic, "ENTRIES_MAX", 10)
    for models, steps in (("a", 5), ("abcde", 3)):
        node = ModelTraffic(10, 5)
        for now_s in range(10, 200, 10):
            node.add(dict.fromkeys(models, BURST), 10, now_s)
        assert len(node.of("a")) == steps


def test_a_route_that_fails_at_one_node_comes_before_busier_ones():
    rows = [RouteStats("GET", "/", 900), RouteStats("PUT", "/", 2, 2, is_failing=True), RouteStats("PUT", "/", 3)]
    summed = [(row.method, row.requests, row.errors, row.is_failing) for row in summed_routes(rows)]
    assert summed == [("PUT", 5, 2, True), ("GET", 900, 0, False)]
