"""The kind of ASGI and WSGI apps. It recognises no path: planner/projects/ discovers them."""

from __future__ import annotations

from typing import Final

from idunno.models.hosted.web import WEB
from idunno.models.kinds.interface import Kind

KIND: Final = Kind(WEB, lambda path, api: None, "idunno.runtimes.web.load:load")
