"""The status that nodes report to each other, and what can be promised from it."""
