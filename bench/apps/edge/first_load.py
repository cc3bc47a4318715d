"""The bytes that Chromium transfers for a Streamlit page with a table and a chart.

The sizes are those of the browser's resource timing: bodies as they were sent, and 300 bytes for
each head. The table and the chart come over the page's WebSocket, whose bytes are not counted.
The second load is in a new tab, with the cache of the first.
"""

from __future__ import annotations

import time
from pathlib import Path

from bench.apps.edge.pages import protocol, signed_in
from tests.browser.chromium import Chromium, Page

QUIET_S = 2
HEAD_BYTES = 300
APP = """
import pandas as pd
import streamlit as st

table = pd.DataFrame({"day": range(30), "sales": [day * day % 17 for day in range(30)]})
st.dataframe(table)
st.line_chart(table, x="day", y="sales")
"""
TABLE = "[data-testid=stDataFrame] canvas"
CHART = "[data-testid=stVegaLiteChart] :is(canvas, svg)"
SIZES = """performance.getEntries()
    .filter(entry => 'transferSize' in entry && entry.name.startsWith(location.origin))
    .map(entry => entry.transferSize)"""


def settled_sizes(page: Page) -> list[int]:
    """The size of each request, once no more of them end."""
    sizes: list[int] = []
    while (latest := page.run(SIZES)) != sizes:
        sizes = latest
        time.sleep(QUIET_S)
    return sizes


def load(browser: Chromium, url: str) -> str:
    """The cells of a row."""
    page = Page(browser)
    page.call("Page.enable")
    page.call("Page.addScriptToEvaluateOnNewDocument", source="performance.setResourceTimingBufferSize(10000)")
    page.open(url, TABLE)
    page.wait(f"document.querySelector('{CHART}')")
    sizes = settled_sizes(page)
    cells = f"{sum(sizes) / 1e6:.2f} | {len(sizes)} | {sizes.count(0)} | {sizes.count(HEAD_BYTES)} | {protocol(page)}"
    page.close()
    return cells


def measure(checkout: Path, port: int) -> None:
    with signed_in(checkout, port, APP, "streamlit run app.py --server.address 127.0.0.1") as (browser, url):
        print("\n| Load | MB | Requests | From the cache | Revalidated | Protocol |\n" + "| --- " * 6 + "|")
        for name in ("first (target: 2 MB)", "second"):
            print(f"| {name} | {load(browser, url)} |", flush=True)
