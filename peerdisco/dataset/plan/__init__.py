"""From the user's steps to the stages of a job, on the client."""
