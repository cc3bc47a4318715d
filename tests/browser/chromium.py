# A headless Chromium, driven by its DevTools protocol over a pair of pipes.
from __future__ import annotations

import base64
import itertools
import json
import os
import select
import shutil
import subprocess
import time
from contextlib import suppress
from pathlib import Path

PROGRAM = next(filter(None, map(shutil.which, ("chromium", "chromium-browser", "google-chrome"))), None)
FLAGS = [
    *("--headless=new", "--disable-gpu", "--disable-quic", "--no-first-run", "--disable-background-networking"),
    *("--disable-component-update", "--disable-sync", "--disable-extensions", "--remote-debugging-pipe"),
    *("--host-resolver-rules=MAP *.idunno.test 127.0.0.1", "--no-proxy-server"),  # for the host names of apps
    *["--no-sandbox"] * (os.geteuid() == 0),  # as root it does not start with it
]
WAIT_S = 60.0


class Refused(Exception):
    """Chromium has answered a call with an error."""


class Chromium:
    def __init__(self, folder: Path, prefix=()) -> None:
        self._ids, self._rest, self.complaints = itertools.count(1), b"", {}
        # It wants the pipes as its descriptors 3 and 4.
        self.process = subprocess.Popen(
            [
                *prefix,
                "sh",
                "-c",
                'exec "$@" 3<&0 4>&1 </dev/null >/dev/null',
                "sh",
                PROGRAM,
                *FLAGS,
                f"--user-data-dir={folder}",
            ],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.DEVNULL,
            bufsize=0,
        )

    def __enter__(self) -> Chromium:
        return self

    def __exit__(self, *_: object) -> None:
        self.process.terminate()
        try:
            self.process.communicate(timeout=10)
        except subprocess.TimeoutExpired:
            self.process.kill()
            self.process.wait()

    def call(self, method, session=None, **params):
        message = {
            "id": next(self._ids),
            "method": method,
            "params": params,
            **({"sessionId": session} if session else {}),
        }
        self.process.stdin.write(json.dumps(message).encode() + b"\0")
        while (answer := self._receive()).get("id") != message["id"]:
            if complaint := _complaint(answer.get("method"), answer.get("params")):
                self.complaints.setdefault(answer.get("sessionId"), []).append(complaint)
        if "error" in answer:
            raise Refused(answer["error"])
        return answer["result"]

    def _receive(self):
        while b"\0" not in self._rest:
            assert select.select([self.process.stdout], [], [], WAIT_S)[0], "Chromium is silent"
            more = self.process.stdout.read(1 << 20)
            assert more, "Chromium has ended"
            self._rest += more
        message, _, self._rest = self._rest.partition(b"\0")
        return json.loads(message)


def _complaint(method, params):
    """What the console would show in yellow or red."""
    if method == "Runtime.exceptionThrown":
        return params["exceptionDetails"].get("exception", {}).get("description", "exception")
    if method == "Runtime.consoleAPICalled" and params["type"] in ("error", "warning", "assert"):
        return str(params["args"])
    if method == "Log.entryAdded" and params["entry"]["level"] in ("error", "warning"):
        return f"{params['entry']['text']} {params['entry'].get('url', '')}"
    return None


class Page:
    """One tab."""

    def __init__(self, browser: Chromium) -> None:
        self._browser = browser
        self._target = browser.call("Target.createTarget", url="about:blank")["targetId"]
        self._session = browser.call("Target.attachToTarget", targetId=self._target, flatten=True)["sessionId"]
        self.complaints = browser.complaints.setdefault(self._session, [])
        for domain in ("Runtime", "Log"):
            self.call(f"{domain}.enable")
        self.resize(1280)

    def call(self, method, **params):
        return self._browser.call(method, self._session, **params)

    def close(self):
        self.run("1")  # collects the complaints that are still on their way
        self._browser.call("Target.closeTarget", targetId=self._target)

    def resize(self, width, height=800):
        self.call("Emulation.setDeviceMetricsOverride", width=width, height=height, deviceScaleFactor=1, mobile=False)

    def run(self, script):
        """The value of an expression in the page, awaited."""
        result = self.call("Runtime.evaluate", expression=script, awaitPromise=True, returnByValue=True)
        assert "exceptionDetails" not in result, result["exceptionDetails"]
        return result["result"].get("value")

    def wait(self, script):
        """The first true value of an expression; True for an element."""
        script, end = f"(value => value instanceof Node || value)({script})", time.monotonic() + WAIT_S / 2
        while True:
            with suppress(Refused):  # one document is just taking the place of another
                if value := self.run(script):
                    return value
            assert time.monotonic() < end, (
                f"never true: {script}\n{self.run('document.body?.innerText.slice(0, 1000)')}\n{self.complaints}"
            )
            time.sleep(0.05)

    def text(self, selector):
        """Of the first such element, as soon as there is one with a text."""
        return self.wait(f"document.querySelector({json.dumps(selector)})?.textContent.trim()")

    def shows(self, text, selector="main"):
        self.wait(f"document.querySelector({json.dumps(selector)})?.textContent.includes({json.dumps(text)})")

    def open(self, url, ready="main h1, main .empty h2"):
        self.run("window.isOld = true")
        self.call("Page.navigate", url=url)
        self.wait(f"!window.isOld && document.querySelector({json.dumps(ready)})")

    def go(self, view):
        """To another view of the open page."""
        self.run(f"""new Promise(done => {{
          if (location.hash === '#/{view}') return done()
          addEventListener('hashchange', () => done(), {{ once: true }})
          location.hash = '/{view}'
        }})""")

    def fill(self, selector, text):
        self.wait(f"document.querySelector({json.dumps(selector)})")
        self.run(f"""(field => {{
          field.value = {json.dumps(text)}
          field.dispatchEvent(new Event('input', {{ bubbles: true }}))
        }})(document.querySelector({json.dumps(selector)}))""")

    def choose(self, selector, value):
        self.fill(selector, value)
        self.run(f"document.querySelector({json.dumps(selector)}).dispatchEvent(new Event('change'))")

    def click(self, selector):
        self.wait(f"document.querySelector({json.dumps(selector)})")
        self.run(f"document.querySelector({json.dumps(selector)}).click()")

    def drop(self, *files: Path):
        """As from a file manager."""
        data = {"items": [], "files": list(map(str, files)), "dragOperationsMask": 1}
        for step in ("dragEnter", "dragOver", "drop"):
            self.call("Input.dispatchDragEvent", type=step, x=100, y=200, data=data)

    def key(self, key, code=0):
        text = {"text": key} if len(key) == 1 else {}
        self.call("Input.dispatchKeyEvent", type="keyDown", key=key, windowsVirtualKeyCode=code, **text)
        self.call("Input.dispatchKeyEvent", type="keyUp", key=key, windowsVirtualKeyCode=code)

    def image(self) -> bytes:
        return base64.b64decode(self.call("Page.captureScreenshot")["data"])
