"""Apps that sleep, and apps that take turns in a node's memory."""
