"""The tasks of a job: the messages of the REST API about them, and their timeline."""
