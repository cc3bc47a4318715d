"""Web apps and containers."""
