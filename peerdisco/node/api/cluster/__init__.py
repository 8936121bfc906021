"""The REST routes for the cluster as a whole, its nodes, its tokens and its schedules."""
