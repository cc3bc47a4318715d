"""What each deployment takes of memory and disk."""
