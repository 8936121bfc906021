"""The messages about deployments, which install nodes on other machines.

They are used by `/api/v1/deployments`, and printed by `deploy --json`.
"""

import enum

from peerdisco_common.rest.messages import View


class DeployState(enum.StrEnum):
    """The state of a deployment, or of one of its steps."""

    RUNNING = "running"
    UNKNOWN_KEY = "unknown-key"
    """The host's key is unknown. Nothing happens until somebody confirms its fingerprint."""
    DONE = "done"
    FAILED = "failed"


class DeployStep(View, frozen=True, kw_only=True):
    """The progress of one step of installing or removing a node on a host.

    Attributes:
        step: `connect`, `install`, `start` or `join` for an installation. `connect`, `drain` or
            `remove` for a removal.
        detail: What is happening, or what has failed and what to do; may have several lines.
        fingerprint: In the state `unknown-key`, the fingerprint of the SSH host key, as `ssh-keygen
            -l` prints it.
        node: The id of the host's node, once it is known.
    """

    host: str
    step: str
    state: DeployState
    detail: str = ""
    fingerprint: str = ""
    node: str = ""


class Deployment(View, frozen=True, kw_only=True):
    """The installation of a new node on one host, which the responding node performs over SSH.

    Attributes:
        steps: The latest state of each step that has begun, in order.
        error: Why the deployment failed, if it did.
        fingerprint: In the state `unknown-key`, the SSH host key fingerprint that the user must
            confirm.
        node: The id of the new member, once it runs.
    """

    id: str
    host: str
    started: float
    state: DeployState = DeployState.RUNNING
    steps: tuple[DeployStep, ...] = ()
    error: str = ""
    fingerprint: str = ""
    node: str = ""


class DeploymentList(View, frozen=True, kw_only=True):
    """The response to `GET /api/v1/deployments`.

    Attributes:
        available: Whether this node deploys to other machines.
        patterns: The patterns of the hosts to which this node may deploy.
        setup: Instructions for enabling deployments, if they are not available.
        deployments: The latest deployments since the node's start, newest first.
    """

    available: bool
    patterns: tuple[str, ...] = ()
    setup: str = ""
    deployments: tuple[Deployment, ...] = ()


class NewDeployment(View, frozen=True, kw_only=True):
    """Body of `POST /api/v1/deployments`.

    Attributes:
        host: `[USER@]HOST[:PORT]`; user and port default to those of the matching pattern.
    """

    host: str


class HostKeyConfirmation(View, frozen=True, kw_only=True):
    """Body of `POST /api/v1/deployments/{id}/confirm`: the SSH host key fingerprint to trust."""

    fingerprint: str


class JoinLines(View, frozen=True, kw_only=True):
    """The response to `POST /api/v1/join-lines`: how to add a machine by hand.

    Attributes:
        lines: Shell commands that install the responding node's build on a machine, and add that
            machine to the cluster.
        fetches: Whether the commands download the installer. If not, copy the installer to the
            machine first.
        token: The new join token in the commands; it also authorizes `GET /api/v1/installer`.
        id: The id of the join token.
    """

    lines: str
    fetches: bool
    token: str
    id: str
    expires_at: float
    notices: tuple[str, ...] = ()
