"""The model: it makes a text, returns the digest of one, or returns its note on a transfer."""

from tests.containers.transfers.bodies import digest, texts

notes = {}


def predict(queries: list[dict]) -> list[str]:
    return [answer(query) for query in queries]


def answer(query):
    seed = query["seed"]
    if "size" in query:
        return "".join(texts(seed, query["size"]))
    if "text" in query:
        notes[seed] = digest([query["text"]])
    return notes.get(seed, "")


def stream(query: dict):
    try:
        yield from texts(query["seed"], query["size"])
        notes[query["seed"]] = "complete"
    finally:
        notes.setdefault(query["seed"], "cut")
