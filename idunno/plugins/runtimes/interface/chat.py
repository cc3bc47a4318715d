"""For chat models. The core's kind "upstream" follows the same rules."""

from idunno.ipc.prompts import TURNS_MAX, Prefixes, prefixes_of, turns_behind
from idunno.runner.interface import calls
from idunno.runtimes.common.chat import chat_predictor
from idunno.runtimes.common.demands import Demands
from idunno.runtimes.common.repairs import IMAGES, SINGLE_CALLS, ChatRequest, without_trace

__all__ = [  # noqa: RUF022
    # A Predictor from handlers, and a call to one of them during the load.
    "calls", "chat_predictor",
    # Repairs of requests, and what a response must hold to.
    "Demands", "IMAGES", "SINGLE_CALLS", "ChatRequest", "without_trace",
    # Which conversation a cached prompt belongs to.
    "TURNS_MAX", "Prefixes", "prefixes_of", "turns_behind",
]  # fmt: skip
