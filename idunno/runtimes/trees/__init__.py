"""The tree kernel: C code that runs boosted trees and forests."""
