"""What a deploy says before its waits, and during them."""
