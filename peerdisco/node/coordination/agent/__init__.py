"""The part of every node that offers its slots to jobs and starts their attempts."""
