"""The work that a node does for a job while it leads the job's Raft group."""
