from __future__ import annotations

import math

import pandas as pd

from idunno.runtimes.common.categories import Categories


def as_trained(categories, cells):
    return categories.as_trained(pd.DataFrame({"c": pd.Series(cells, dtype=object)}))["c"].tolist()


def test_cells_get_the_type_and_spelling_of_the_categories():
    categories = Categories({"c": ["1", "True", "Zürich"]})
    assert as_trained(categories, [1, True, 1.0, " Zu\u0308rich", " new", [1]])[3:] == ["Zürich", " new", [1]]
    assert as_trained(categories, [1, "1", 7]) == ["1", "1", "7"]
    assert as_trained(Categories({"c": ["a"]}), [1, True]) == ["1", "True"]
    assert as_trained(Categories({"c": ["a", "b "]}), ["a ", "b"]) == ["a ", "b"]


def test_a_missing_value_becomes_the_marker_and_is_no_new_category():
    for marker in (None, "?"):
        categories = Categories({"c": ["a"]}, {"c": marker})
        assert as_trained(categories, ["a", math.nan, "NA"]) == ["a", marker, marker]
        assert not categories.note(pd.DataFrame({"c": ["a", None]}))
        assert categories.note(pd.DataFrame({"c": ["a", None, "b", "b"]})).startswith("2 of 3 strings for c are new")
