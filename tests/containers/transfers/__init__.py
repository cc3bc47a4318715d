"""One matrix of transfers against a real cluster. `python -m bench apps transfers` runs it too.

What runs in a container (bodies, cells, clients, http1 and server) has only the standard library.
"""
