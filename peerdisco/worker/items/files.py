"""Explains why a map's function, which runs in a temporary directory, has not found a file."""


def missing_note(node: str) -> str:
    """Return the advice that is added to a FileNotFoundError raised by the user's code."""
    return (
        f"This ran on node {node}, in a temporary directory and not in your program's. To read a "
        'file there, pass its content; or send it with required_files=["NAME"] and open '
        '"lib/NAME"; or use an absolute path that all nodes have, as on a shared file system. '
        "With an absolute path, remember= keeps its results when the file changes."
    )
