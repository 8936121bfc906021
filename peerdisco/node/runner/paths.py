"""Defines where a node stores the files of its tasks, and which of them peers may read.

    segments/<job>/<attempt>.<run>/data      intermediate outputs, served to peers
    segments/<job>/<attempt>.<run>/index     their labels, offsets and checksums
    spool/<job>/merged/<stage>/<number>      copies of tiny outputs, in the order of their readers
    spool/<job>/<attempt>.<run>/...          fetched inputs, removed after the attempt
    spool/<job>/work-<attempt>.<run>/        the working directory of the job's own code
    spool/<job>/shared/<number>              blocks of items and their large values
    spool/<job>/pack-<blob>                  the job pack, removed with the job

The path of a single output ends with its position in the index. Below wire version 3 there is no
index, and each output is a separate file named after its label.

The run number separates a repeated attempt from files of an earlier one that are not removed yet.
"""

from urllib.parse import quote, unquote

from peerdisco_common.urls import SEGMENT

SEGMENTS = "segments"
SPOOL = "spool"
PROBE = "%probe"
"""A short-lived folder that tests whether its parent accepts writes. No job has this folder."""
NAME_CHARACTERS_MAX = 255


def job_directory(root: str, job: str) -> str:
    """Return a job's directory under `root`. No job name can produce a path outside `root`.

    `root` is `SEGMENTS` for intermediate outputs, or `SPOOL` for temporary files such as inputs.
    """
    quoted = quote(job, safe="@:")
    # `quote` leaves dots alone, so a job named ".." would otherwise escape from the root.
    return f"{root}/{quoted.replace('.', '%2E') if not quoted.strip('.') else quoted}"


def job_of(directory_name: str) -> str:
    """Return the name of the job that owns a directory of intermediate outputs."""
    return unquote(directory_name)


def attempt_directory(root: str, job: str, attempt: int, run: int) -> str:
    """Return the directory under `root` for the files of one task attempt.

    `run` distinguishes repeated executions of the same attempt.
    """
    return f"{job_directory(root, job)}/{attempt}.{run}"


def work_directory(job: str, attempt: int, run: int) -> str:
    """Return the working directory of a task attempt, which is deleted if the attempt succeeds.

    `run` distinguishes repeated executions of the same attempt.
    """
    return f"{job_directory(SPOOL, job)}/work-{attempt}.{run}"


def merged_directory(job: str, stage: int) -> str:
    """Return the directory for the files that combine many small shuffle inputs of a stage."""
    return f"{job_directory(SPOOL, job)}/merged/{stage}"


def shared_directory(job: str) -> str:
    """Return the directory of the blobs that a job's tasks share on this node."""
    return f"{job_directory(SPOOL, job)}/shared"


def pack_name(pack_id: str) -> str:
    """Return the file name under which this node keeps its copy of a serialized job."""
    return f"pack-{quote(pack_id, safe='')}"


def segment_url(node: str, path: str) -> str:
    """Return the URL by which peers read an intermediate output."""
    return f"{SEGMENT}{node}/{path}"


def split_segment_url(url: str) -> tuple[str, str]:
    """Return the node and the path in an intermediate output's URL.

    Raises ValueError for any other URL.
    """
    node, _, path = url.removeprefix(SEGMENT).partition("/")
    if not url.startswith(SEGMENT) or not node or not is_segment_path(path):
        raise ValueError(f"{url} is not a segment URL")
    return node, path


def is_segment_path(path: str) -> bool:
    """Return True if the path names an intermediate output of a task.

    Peers send these paths, so this check keeps them from reading other files on the node.
    """
    parts = path.split("/")
    return (
        len(parts) == 4
        and parts[0] == SEGMENTS
        and parts[3].removeprefix("-").isdecimal()
        and len(parts[3]) <= NAME_CHARACTERS_MAX
        and not any(part.strip(".") == "" or "\0" in part or "\\" in part for part in parts)
    )
