"""A real MinIO on loopback, with a bucket that keeps versions and keys for one prefix of it."""

import json
import os
import subprocess
import sys
import time
from contextlib import contextmanager
from pathlib import Path

from peerdisco.host.free_ports import free_ports

PROGRAMS = Path(sys.prefix, "minio/bin")
"""Where `make test-all` installs them."""
BUCKET, PREFIX, SECRET = "shared", "team", "not-a-secret"
ADMIN, TEAM, KEEPER = "admin", "team", "keeper"
"""The last may not delete."""
START_S_MAX = 60
_WRITING = ["s3:GetObject", "s3:PutObject", "s3:AbortMultipartUpload"]
_RIGHTS = {TEAM: [*_WRITING, "s3:DeleteObject", "s3:DeleteObjectVersion"], KEEPER: _WRITING}


def variables(endpoint, key):
    """The environment in which s3fs uses this server, and asks nobody else."""
    return {
        "AWS_ENDPOINT_URL": endpoint,
        "AWS_ACCESS_KEY_ID": key,
        "AWS_SECRET_ACCESS_KEY": SECRET,
        "AWS_DEFAULT_REGION": "us-east-1",
        "AWS_EC2_METADATA_DISABLED": "true",
        "AWS_CONFIG_FILE": os.devnull,
        "AWS_SHARED_CREDENTIALS_FILE": os.devnull,
    }


@contextmanager
def minio(folder):
    """Its URL."""
    address = f"127.0.0.1:{free_ports('127.0.0.1', 1)[0]}"
    environment = {
        "HOME": str(folder),
        "MINIO_ROOT_USER": ADMIN,
        "MINIO_ROOT_PASSWORD": SECRET,
        "MINIO_UPDATE": "off",
        "MINIO_BROWSER": "off",
        "MC_CONFIG_DIR": str(folder / "client"),
        "MC_HOST_it": f"http://{ADMIN}:{SECRET}@{address}",
    }

    def client(*words, check=True):
        command = [PROGRAMS / "mc", *words]
        return subprocess.run(command, env=environment, capture_output=True, check=check)

    command = [PROGRAMS / "minio", "server", "--quiet", folder / "data", "--address", address]
    with subprocess.Popen(command, env=environment, stdout=subprocess.DEVNULL) as server:
        try:
            deadline = time.monotonic() + START_S_MAX
            while client("mb", f"it/{BUCKET}", check=time.monotonic() > deadline).returncode:
                time.sleep(0.1)
            client("version", "enable", f"it/{BUCKET}")
            for key, actions in _RIGHTS.items():
                (folder / key).write_text(json.dumps(_policy(actions)))
                client("admin", "user", "add", "it", key, SECRET)
                client("admin", "policy", "create", "it", key, folder / key)
                client("admin", "policy", "attach", "it", key, "--user", key)
            yield f"http://{address}"
        finally:
            server.kill()


def _policy(actions):
    objects = {"Action": actions, "Resource": f"arn:aws:s3:::{BUCKET}/{PREFIX}/*"}
    listing = {
        "Action": "s3:ListBucket",
        "Resource": f"arn:aws:s3:::{BUCKET}",
        "Condition": {"StringLike": {"s3:prefix": f"{PREFIX}/*"}},
    }
    allowed = [{"Effect": "Allow", **one} for one in (objects, listing)]
    return {"Version": "2012-10-17", "Statement": allowed}
