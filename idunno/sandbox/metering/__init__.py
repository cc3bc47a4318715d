"""The measurement of a container, in its supervisor."""
