"""The files of ended processes that this node has set aside (decision 114)."""
