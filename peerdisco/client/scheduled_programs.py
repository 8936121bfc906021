"""Uploads the program of a schedule, together with the wheels of its packages."""

from contextlib import suppress

from peerdisco.client.cluster import Cluster
from peerdisco.client.errors import PeerdiscoError
from peerdisco.client.leaks import check_pack
from peerdisco.client.names import input_tag, unique_job_name
from peerdisco.client.runs.run import pack_program
from peerdisco.client.schedules import ProgramUpload


def upload_program(cluster: Cluster, upload: ProgramUpload) -> None:
    """Upload a job pack, and pass its blob ID to `upload.store`, which adds the schedule."""
    name = unique_job_name(upload.schedule)
    pack, packages = pack_program(
        cluster, name, upload.program, upload.arguments, upload.files, upload.options
    )
    check_pack(pack)
    packages.submit(pack, lambda complete: upload.store(cluster.put_blob(complete).id))
    if packages.lock:  # The schedule's own tag now lists the wheels.
        with suppress(PeerdiscoError):
            cluster.delete_tag(input_tag(name), now=True)
