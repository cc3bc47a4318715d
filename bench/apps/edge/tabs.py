"""How many tabs of a plain Gradio chat work in one Chromium.

A tab works if it loads and answers a message, each within 30 s. Tabs stay open, and are added until
one fails. Then the first must still answer.
"""

from __future__ import annotations

from pathlib import Path

from bench.apps.edge.pages import protocol, signed_in
from tests.browser.chromium import Page

TABS = 20
APP = """
import gradio as gr

gr.ChatInterface(lambda message, history: f"You said {message}.").launch()
"""


def answers(page: Page, message: str, url: str | None = None) -> bool:
    """With a URL, the tab first loads it."""
    page.call("Page.bringToFront")  # a hidden tab does not render
    try:
        if url:
            page.open(url, "textarea")
        page.fill("textarea", message)
        page.click("button.submit-button")
        page.shows(f"You said {message}.", "body")
    except AssertionError as timeout:
        print(f"no answer to {message!r}: {str(timeout).splitlines()[0]}")
        return False
    return True


def measure(checkout: Path, port: int) -> None:
    with signed_in(checkout, port, APP, "python app.py") as (browser, url):
        working: list[Page] = []
        for number in range(1, TABS + 1):
            page = Page(browser)
            if not answers(page, f"tab {number}", url):
                break
            working.append(page)
        if not working:
            raise SystemExit("no tab works")
        print(f"working tabs: {len(working)} (target: {TABS}), over {protocol(working[0])}", flush=True)
        print(f"the first still answers: {'yes' if answers(working[0], 'the first again') else 'no'}")
