"""Access control for a node's client port, and the cluster's stores of tokens and secrets."""
