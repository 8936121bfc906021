"""The first half of the translation: from a syntax tree to relations with resolved names."""
