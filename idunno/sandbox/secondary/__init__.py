"""The helper processes that keep a volume's secondary current (decision 126)."""
