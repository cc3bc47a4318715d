"""Client methods for discarded files, and the warnings before a process ends."""
