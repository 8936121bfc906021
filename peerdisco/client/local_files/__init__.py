"""Makes the files of this machine available to a job, and sends as little as possible."""
