"""The files of a volume (decision 94). These modules block, and need only the standard library."""
