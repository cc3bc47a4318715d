"""What a model prints, for its owner."""
