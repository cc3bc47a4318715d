"""For chat models. The core's kind "upstream" follows the same rules."""

# A Predictor from handlers, and a call to one of them during the load.
from idunno.runtimes.common.chat import chat_predictor
from idunno.runner.interface import calls

# Repairs of requests, and what a response must hold to.
from idunno.runtimes.common.repairs import IMAGES, SINGLE_CALLS, ChatRequest, without_trace
from idunno.runtimes.common.demands import Demands

# Which conversation a cached prompt belongs to.
from idunno.ipc.prompts import TURNS_MAX, Prefixes, prefixes_of, turns_behind
