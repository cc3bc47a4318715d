"""Downloads of discarded files, and the warnings before a process ends."""
