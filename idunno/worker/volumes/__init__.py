"""The volumes that this worker holds (decision 94). A node without any imports none of this."""
