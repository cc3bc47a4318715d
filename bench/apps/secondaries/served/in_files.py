"""Keys in files, without fsync: an upload, a line in a list, and a count rewritten in place."""

import hashlib
import json
import os
import threading
import zlib
from pathlib import Path

UPLOADS, LIST, COUNT = Path("data/uploads"), Path("data/list.txt"), Path("data/count.json")
PADDING = list(range(4000))  # so that a rewrite takes several writes
MEGABYTE = 1_000_000


def content(key):
    """One upload in 200 is larger than the largest write of FUSE."""
    number = zlib.crc32(key.encode())
    return hashlib.shake_128(key.encode()).digest(number % 8000 + (1_200_000 if number % 200 == 0 else 1))


def read_count():
    return json.loads(COUNT.read_text())["count"] if COUNT.exists() else 0


class Store:
    def __init__(self):
        self._writing = threading.Lock()
        UPLOADS.mkdir(parents=True, exist_ok=True)

    def add(self, key):
        (UPLOADS / key).write_bytes(content(key))
        with self._writing:
            with LIST.open("a") as file:
                file.write(f"\n{key}")  # a line that a loss has cut short must not spoil the next
            count = read_count() + 1
            with COUNT.open("w") as file:
                json.dump({"count": count, "padding": PADDING}, file)
        return count

    def newest(self):
        with self._writing:
            return read_count()

    def check(self):
        """A key counts if it is listed and its upload is whole. A damaged count raises."""
        uploads = {path.name for path in UPLOADS.iterdir() if path.read_bytes() == content(path.name)}
        return list(uploads & set(LIST.read_text().split())), []

    def upload(self):
        (UPLOADS / os.urandom(8).hex()).write_bytes(os.urandom(20_000))

    def grow(self, folder, files, size):
        Path("data", folder).mkdir()
        for number in range(int(files)):
            with Path("data", folder, str(number)).open("wb") as file:
                for offset in range(0, int(size), MEGABYTE):
                    file.write(os.urandom(min(MEGABYTE, int(size) - offset)))

    def digest(self, folder):
        total = hashlib.sha256()
        for path in sorted(Path("data", folder).iterdir()):
            total.update(path.name.encode() + path.read_bytes())
        return total.hexdigest()
