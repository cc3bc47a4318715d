"""What the tests of secrets and of settings share."""

import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager

from tests.cluster.harness import stored_files

MARK = "s3cr3t"
"""In every secret. The models return theirs backwards."""


@contextmanager
def under_load(request):
    is_over = threading.Event()

    def repeat():
        while not is_over.is_set():
            request()

    with ThreadPoolExecutor(3) as threads:
        clients = [threads.submit(repeat) for _ in range(3)]
        try:
            yield
        finally:
            is_over.set()
    for client in clients:
        client.result()


def files_with_a_secret(folder):
    """Each with the bytes before it."""
    parts = ((path, *content.partition(MARK.encode())) for path, content in stored_files(folder))
    return [(path.name, before[-150:]) for path, before, found, _ in parts if found]
