"""A mock of an inference engine, which needs only the standard library. It listens at $PORT.

It repeats the words of a prompt in upper case, and obeys only `max_tokens`. Prompts are orders too:
"endless" lasts until its client leaves, "sleep S" takes that long, and "after X" is answered once
the prompt X has arrived. With $LOADING, /v1/models first has that status, or no model for "empty".
After /fail, it answers with 500 and soon exits, as vLLM does.
With $OLLAMA, its page at / is Ollama's. With $NO_PAGE, it closes the connection there.
"""

import json
import os
import select
import threading
import time
import uuid
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

MODEL, KEY, LOADING = "maker/tiny", os.environ.get("ENGINE_KEY"), os.environ.get("LOADING")
facts = {"id": uuid.uuid4().hex, "open": 0, "peak": 0, "left": 0, "lists": 0, "prompts": []}
changed = threading.Condition()


class Handler(BaseHTTPRequestHandler):
    protocol_version, disable_nagle_algorithm = "HTTP/1.1", True

    def do_GET(self):
        if self.path == "/kill":
            os.kill(os.getpid(), 9)
        if self.path == "/fail":
            threading.Timer(0.3, os._exit, [1]).start()
            with changed:
                facts["has_failed"] = True
                changed.notify_all()
        if self.path == "/" and "OLLAMA" in os.environ:
            return self.send("Ollama is running", 200, "text/plain")
        if self.path == "/" and "NO_PAGE" in os.environ:
            self.close_connection = True
            return None
        if self.path != "/v1/models":
            return self.reply(facts)
        facts["lists"] += 1
        if LOADING and facts["lists"] < 3:
            return self.reply({"data": None}, 200 if LOADING == "empty" else int(LOADING))
        return self.reply({"data": [{"id": MODEL}]})

    def do_POST(self):
        body = json.loads(self.rfile.read(int(self.headers["content-length"])))
        if KEY and self.headers["authorization"] != f"Bearer {KEY}":
            return self.reply({"error": "wrong key"}, 401)
        if body["model"] != MODEL:
            return self.reply({"error": "no such model"}, 404)
        if self.path == "/v1/embeddings":
            return self.reply(
                {"data": [{"index": at, "embedding": [len(one), 1]} for at, one in enumerate(body["input"])]}
            )
        prompt = body["messages"][-1]["content"]
        with changed:
            facts["prompts"].append(prompt)
            facts["open"] += 1
            facts["peak"] = max(facts["peak"], facts["open"])
            changed.notify_all()
        words = self.obey(prompt).upper().split()[: body.get("max_tokens")]
        with changed:
            facts["open"] -= 1
        if "has_failed" in facts:
            return self.reply({"error": "the engine is dead"}, 500)
        return self.answer(words, body.get("stream"))

    def obey(self, prompt):
        order, _, value = prompt.partition(" ")
        if order == "sleep":
            time.sleep(float(value))
        if order == "after":
            with changed:
                return (
                    prompt
                    if changed.wait_for(lambda: value in facts["prompts"] or "has_failed" in facts, 20)
                    else "never"
                )
        if order == "endless":
            select.select([self.connection], [], [])
            facts["left"] += 1
        return prompt

    def answer(self, words, streams):
        usage = {"prompt_tokens": 1, "completion_tokens": len(words)}
        if not streams:
            choice = {"index": 0, "message": {"role": "assistant", "content": " ".join(words)}, "finish_reason": "stop"}
            return self.reply({"id": facts["id"], "model": MODEL, "choices": [choice], "usage": usage})
        choices = [{"delta": {"content": f"{word} "}} for word in words] + [{"delta": {}, "finish_reason": "stop"}]
        events = [
            *({"model": MODEL, "choices": [{"index": 0} | one]} for one in choices),
            {"choices": [], "usage": usage},
        ]
        text = "".join(f"data: {one}\n\n" for one in [*map(json.dumps, events), "[DONE]"])
        return self.send(text, 200, "text/event-stream")

    def reply(self, value, status=200):
        self.send(json.dumps(value), status, "application/json")

    def send(self, text, status, kind):
        self.send_response(status)
        self.send_header("content-type", kind)
        self.send_header("content-length", str(len(text)))
        self.end_headers()
        self.wfile.write(text.encode())

    def log_message(self, *_):
        pass


class Server(ThreadingHTTPServer):
    request_queue_size = 256

    def handle_error(self, *_):
        pass  # a client has left


Server(("127.0.0.1", int(os.environ["PORT"])), Handler).serve_forever()
