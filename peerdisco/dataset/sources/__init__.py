"""Dataset sources: discovery of files and schemas on the client, and reading in tasks."""
