# Runs llama.cpp's server in this process, through xllamacpp.
#
# Rule 1: it does not start without a socket, but is called directly. The socket is created in a
#         private folder, and unlinked at once. Its routes also need a key that nobody gets.
# Rule 2: every request is streamed inside, because only the callback for a chunk can cancel it.
# Rule 3: the weights are read, not mapped. Each token needs all of them, so they must count as
#         this process's memory.
# Rule 4: a request that the template refuses is repaired in its slot, and does not wait again.
from __future__ import annotations

import os
import secrets
import tempfile
from collections import deque
from collections.abc import Generator
from pathlib import Path
from typing import Any, Final

import msgspec

from idunno.plugins.runtimes.gguf.sizes import Sizes
from idunno.plugins.runtimes.gguf.slots import Slots, Work
from idunno.plugins.runtimes.interface import ModelFailed
from idunno.plugins.runtimes.interface.chat import ChatRequest, prefixes_of, without_trace
from idunno.plugins.runtimes.interface.endpoints import COUNT_ONLY, WAIT, ApiError, Call, Wait

BATCH_TOKENS: Final = 32
"""The tokens of prompts that are read in one step. Other streams and a cancellation wait for that
step, and on a CPU larger ones are hardly faster."""
CHECKPOINTS: Final = 2
"""The copies of a slot's state that recurrent and sliding-window models keep, to reuse a prompt."""
TEMPLATE_REFUSES: Final = "template refuses"  # a kind of cause, which only this runtime acts on
_ERRORS_ONLY: Final = 1


class Engine:
    def __init__(self, path: Path, sizes: Sizes, threads: int) -> None:
        """Raises ModelFailed."""
        try:
            import xllamacpp
        except ImportError as error:
            if "libgomp" in str(error):
                raise ModelFailed("llama.cpp needs OpenMP: install libgomp1 or libgomp on the workers") from error
            raise

        params = xllamacpp.CommonParams()
        params.model.path, params.load_mode = str(path), xllamacpp.llama_load_mode.LLAMA_LOAD_MODE_NONE
        params.cpuparams.n_threads = params.cpuparams_batch.n_threads = threads
        params.n_parallel, params.n_ctx, params.kv_unified = sizes.slots, sizes.slots * sizes.context, False
        params.n_batch = params.n_ubatch = BATCH_TOKENS + sizes.slots // 8 * 8
        params.fit_params = params.ctx_shift = params.prefill_assistant = params.cache_idle_slots = False
        params.cache_ram_mib, params.n_ctx_checkpoints, params.verbosity = 0, CHECKPOINTS, _ERRORS_ONLY
        params.ui, params.endpoint_slots, params.offline, params.n_threads_http = False, False, True, 1
        params.api_keys = [secrets.token_hex()]
        with tempfile.TemporaryDirectory() as folder:
            # A socket's path has at most 103 bytes. A model's process runs in its temporary folder.
            params.hostnames = [min(folder, os.path.relpath(folder), key=len) + "/engine.sock"]
            try:
                self._server = xllamacpp.Server(params)
            except RuntimeError as error:
                raise ModelFailed(
                    f"llama.cpp cannot load {path.name}: its architecture may be too new, or memory too short for "
                    f"{sizes.slots} slots of {sizes.context} tokens; see `idunno docs openai-api`"
                ) from error
        self.slots = Slots(sizes.slots)

    def chunks(self, body: dict[str, Any], call: Call) -> Generator[dict[str, Any] | Wait, None, None]:
        """The chunks of the response to a request with `messages` or a `prompt`. The last has its
        usage, and one with a `note` says how the request was repaired. Closing the generator
        cancels the request. Raises ApiError."""
        handle = self._server.handle_chat_completions if "messages" in body else self._server.handle_completions
        inside = {"stream": True, "stream_options": {"include_usage": True}, "return_progress": True}
        request, is_open = ChatRequest(body), True
        arrived: deque[bytes | Exception | None] = deque()  # at most a chunk for each token of the context

        def receive(chunk: bytes | Exception | None) -> bool:
            arrived.append(chunk)
            call.wake()
            return not is_open

        def send(slot: int) -> None:
            while True:
                if request.note:
                    receive(msgspec.json.encode({"choices": [], "note": request.note}))
                try:
                    handle(msgspec.json.encode(request.body | inside | {"id_slot": slot}), receive)
                    return
                except Exception as error:
                    if not (is_open and _is_of_template(error) and request.repair(_refusal(error))):
                        raise

        def run(slot: int) -> None:
            try:
                send(slot)
                receive(None)
            except Exception as error:  # noqa: BLE001 - the handler raises it
                receive(error)

        prefixes = prefixes_of(call.body if "messages" in body else body)  # the messages as the gateway saw them
        work = Work(run, call.is_live, prefixes, may_continue=call.is_live and not call.body.get(COUNT_ONLY))
        self.slots.add(work)
        try:
            while True:
                while not arrived:
                    yield WAIT
                if (next_one := arrived.popleft()) is None:
                    raise ApiError("llama.cpp ended the response before its last chunk", 500)
                if isinstance(next_one, Exception):  # from the template, the schema or the grammar
                    raise _refusal(next_one) from next_one
                chunk = msgspec.json.decode(next_one)
                if "error" in chunk:
                    raise _error(chunk["error"], "messages" if "messages" in body else "prompt")
                if "prompt_progress" in chunk and call.body.get(COUNT_ONLY):  # the first comes before any work
                    chunk = _counted(chunk["prompt_progress"])
                if "prompt_progress" not in chunk:
                    yield chunk
                if "usage" in chunk:
                    return
        finally:
            is_open = False
            self.slots.withdraw(work)


def _is_of_template(error: Exception) -> bool:
    """These come before any chunk."""
    return without_trace(str(error)) != str(error)


def _refusal(error: Exception) -> ApiError:
    if _is_of_template(error):
        why = without_trace(str(error))
        refusal = ApiError(f"the model's chat template fails on this request: {why}")
        return refusal.because(TEMPLATE_REFUSES, reason=" ".join(why.split()))
    return ApiError(f"the model refuses this request: {error}")


def _counted(progress: dict[str, int]) -> dict[str, Any]:
    usage = {"prompt_tokens": progress["total"], "completion_tokens": 0, "prompt_tokens_details": {"cached_tokens": 0}}
    return {"choices": [], "usage": usage}


def _error(found: dict[str, Any], param: str) -> ApiError:
    if found.get("type") == "exceed_context_size_error":
        return ApiError(
            f"This model's maximum context length is {found['n_ctx']} tokens, with the response, but the prompt alone "
            f"has {found['n_prompt_tokens']}: shorten it, or deploy the model with a larger --option context",
            code="context_length_exceeded",
            param=param,
        )
    return ApiError(f"llama.cpp failed: {found.get('message')}", 400 if found.get("code") == 400 else 500)
