"""The sockets at which a node listens."""
