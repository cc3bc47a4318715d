"""A model's prints, errors and failed requests, for its owners."""
