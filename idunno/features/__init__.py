"""Functionality that spans several processes (`idunno docs internals/features`)."""
