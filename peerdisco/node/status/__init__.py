"""The status that nodes report to each other, and the guarantees that follow from it."""
