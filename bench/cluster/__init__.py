"""Membership, consensus, and what nodes cost."""
