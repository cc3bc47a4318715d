"""Downloads of discarded files, and the check for new data before a process ends."""
