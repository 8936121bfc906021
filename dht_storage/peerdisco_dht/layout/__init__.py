"""The layout: which nodes store data, agreed by a Raft group, and all replica sets."""
