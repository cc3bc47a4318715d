"""Listing, transferring and sharing what users own."""
