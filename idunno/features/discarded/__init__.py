"""The files that apps have written outside a volume (decision 114)."""
