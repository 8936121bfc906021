"""What every other package may import. It imports none of them, and knows nothing of a cluster."""
