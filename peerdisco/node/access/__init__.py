"""Who may use a node: its tokens, the users of its machine, and the hosts it may deploy to."""
