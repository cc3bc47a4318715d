"""Keys in a list of Redis, which syncs each write, and often rewrites its log."""

import signal

import redis
import servers

SOCKET = "/tmp/redis.sock"
OPTIONS = f"--dir /data --port 0 --unixsocket {SOCKET} --appendonly yes --appendfsync always"
REWRITES = "--auto-aof-rewrite-min-size 8kb --auto-aof-rewrite-percentage 20"


class Store:
    def __init__(self):
        self._client = redis.Redis(unix_socket_path=SOCKET, decode_responses=True)
        command = ["redis-server", *OPTIONS.split(), *REWRITES.split()]
        servers.start(command, signal.SIGTERM, self.newest, redis.ConnectionError)

    def add(self, key):
        return self._client.rpush("notes", key)

    def newest(self):
        return self._client.llen("notes")

    def check(self):
        """Redis has checked its files as it started."""
        state = self._client.info("persistence")
        faults = [name for name in ("aof_last_write_status", "aof_last_bgrewrite_status") if state[name] != "ok"]
        return self._client.lrange("notes", 0, -1), faults
