"""Real clusters under failures and bad requests."""
