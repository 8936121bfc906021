"""Defines the formats and names of a job's output files, and how they are committed.

Pure: it does no I/O and reads no clock.

The last of the job's own stages writes *parts*: as blobs for a tag, or to a hidden place in a
folder. Each task also writes a *manifest*, which names its parts and their columns. One more stage,
`COMMIT`, has a single task that reads the manifests and gives all parts one schema. It moves them
into the folder; a tag is replaced by the coordinator, when the job has ended.

The implementation is in `worker/output/`, `coordination/state/parts/commit.py` and
`coordination/leader/output_tag.py`.
"""

import re
from collections.abc import Sequence
from hashlib import blake2b
from urllib.parse import unquote

from peerdisco.messages import Input, JobSpec
from peerdisco_common.urls import TAG, split_token

PARQUET = "parquet"
FORMATS = {"text": "txt", "csv": "csv", "jsonl": "jsonl", PARQUET: "parquet"}
"""The extension of each format's files."""
EXTENSIONS = {extension: form for form, extension in FORMATS.items()} | {
    "text": "text",
    "ndjson": "jsonl",
}
"""The format of each file extension. In the name of a tag, @ stands for the dot."""

COMMIT = "commit"
MANIFEST = 0
"""The label of a manifest and of the job's result; a part's label is a hash of its columns."""
PATHS = 2
"""The label of the commit's list of paths, for a tag that a `TableChange` changes."""
SUCCESS = "_SUCCESS"
"""The file that lists the parts of a folder, one name per line."""
TEMPORARY = "_temporary"
"""The subfolder that holds the parts until they are committed."""
WRITES = "_writes"
"""The subfolder that says which jobs have committed; see `stores/ledger.py`."""
DIGITS_MIN = 5

_PART = re.compile(
    r"part-[0-9]{5,}-[0-9a-f]{8}(-[0-9a-f]{16}-[0-9a-f]{8})?\.(txt|csv|jsonl|parquet)"
)
_MARK = re.compile(r"[0-9a-f]{8}")
_LOGIN = re.compile(r"(?<=://)(?:[^/]*|[^/:]*:[^@]*)@")
_TAG_IN_SQL = re.compile(r"tag://(?:[^'\n]|'')+")
_QUERY = re.compile(r"\?.*?(?=::|$)")


def is_commit(spec: JobSpec, stage: int) -> bool:
    """Return True if this stage commits the job's output."""
    return bool(spec.output) and stage == len(spec.stages) - 1


def is_writing(spec: JobSpec, stage: int) -> bool:
    """Return True if the tasks of this stage write the job's output files."""
    return is_commit(spec, stage + 1)


def commit_inputs(written: Sequence[Input]) -> list[Input]:
    """Select the inputs of the task that commits a job's output.

    It reads the manifests, which list the output files. It reads the files themselves only if their
    columns differ.
    """
    kinds = {output.label for output in written} - {MANIFEST}
    return [output for output in written if output.label == MANIFEST or len(kinds) > 1]


def final_parts(written: Sequence[Input], committed: Sequence[Input]) -> list[Input]:
    """Return the output files to store in a job's output tag.

    These are the files that the commit task has rewritten, or the original files if it has
    rewritten none.
    """
    replaced = [output for output in committed if output.label not in (MANIFEST, PATHS)]
    return replaced or [output for output in written if output.label != MANIFEST]


def part_names(job: str, form: str, count: int) -> list[str]:
    """Return the names for a job's output files.

    The names sort in the order of the files, and are unique to the job.
    """
    digits = max(DIGITS_MIN, len(str(count - 1)))
    end = f"{mark_of(job)}.{FORMATS[form]}"
    return [f"part-{number:0{digits}}-{end}" for number in range(count)]


def mark_of(job: str) -> str:
    """Return the short hash of a job's name that appears in the names of all its output files."""
    return blake2b(job.encode(), digest_size=4).hexdigest()


def is_mark(name: str) -> bool:
    """Return True if a name in the `_temporary` folder belongs to a peerdisco job.

    Such a name is a hash of the job's name. Spark uses the same folder, with other names.
    """
    return _MARK.fullmatch(name) is not None


def is_part(name: str) -> bool:
    """Return True if a file name has the format of a part file written by a job."""
    return _PART.fullmatch(name) is not None


def is_later_part(name: str) -> bool:
    """Return True if a name or path refers to a part file whose number is greater than 0."""
    name = name.rpartition("/")[2]
    return is_part(name) and int(name.split("-")[1]) > 0


def is_tag(output: str) -> bool:
    """Return True if a job's output is a tag, and not a folder."""
    return output.startswith(TAG)


def is_folder(output: str) -> bool:
    """Return True if a job has an output, and that output is a folder."""
    return bool(output) and not is_tag(output)


def resumed_writers(spec: JobSpec) -> tuple[str, ...]:
    """Return the earlier jobs whose part files a resumed job may reuse in its output folder."""
    reuse = spec.reuse
    if reuse is None or not is_folder(spec.output) or reuse.resumed_stages < len(spec.stages) - 1:
        return ()
    return (reuse.resumes, *reuse.earlier)


def shown(url: str) -> str:
    """Return a URL for display, without its login and query, which may contain credentials."""
    return split_token(url)[0] if is_tag(url) else _QUERY.sub("", _LOGIN.sub("", url))


def without_tag_tokens(sql: str) -> str:
    """Replace each `tag://USER:TOKEN@HOST/NAME` in a SQL text with `tag://NAME`."""
    return _TAG_IN_SQL.sub(lambda url: split_token(url[0])[0], sql)


def without_credentials(text: str, url: str) -> str:
    """Remove a URL's credentials from a message, such as an error from a storage library."""
    logins = (login.removesuffix("@").split(":", 1)[-1] for login in _LOGIN.findall(url))
    pairs = (pair for query in _QUERY.findall(url) for pair in query[1:].split("&"))
    text = text.replace(url, shown(url))
    for secret in filter(None, (*logins, *(pair.split("=", 1)[-1] for pair in pairs))):
        text = text.replace(secret, "***").replace(unquote(secret), "***")
    return text
