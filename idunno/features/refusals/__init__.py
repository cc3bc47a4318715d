"""What the sandbox has refused a model, and which of its files it discards."""
