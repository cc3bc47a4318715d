"""Replacements for the characters that chat services read as markup or mentions."""

from typing import Final

WITHOUT_MARKUP: Final = str.maketrans({"`": "'", "<": "(", ">": ")", "@": "(at)", "&": "+"})
