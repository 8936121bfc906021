"""Jobs with a map and a reduce."""
