"""What the hooks into the libraries of a model's own process share."""
