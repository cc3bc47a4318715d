"""The files of ended processes that this node has kept (decision 114)."""
