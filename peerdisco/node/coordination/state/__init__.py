"""What a job's group agrees on: the log, the state, and what follows from them. Pure."""
