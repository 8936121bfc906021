"""What every other package may import. It imports none of them, and holds no cluster state."""
