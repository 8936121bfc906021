"""The counters by which a coordinator limits the files that a job's functions leave. It is pure."""

from peerdisco.spec.reports.counters import INTERNAL
from peerdisco.spec.reports.run_logs import FILES_ADVICE

FILES_COUNTER = f"{INTERNAL}left files"
BYTES_COUNTER = f"{INTERNAL}left bytes"
TOO_MANY = (
    "the function has left too much in its working directory: its {problem}. "
    f"{FILES_ADVICE}. If the files are not needed, pass scratch_files=True to peerdisco.map, to "
    "the Executor, or to the dataset's action, such as collect or write"
)
