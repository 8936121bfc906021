"""Reports the node's state to systemd with the sd_notify(3) protocol, as `Type=notify` needs."""

import logging
import os
import socket

logger = logging.getLogger(__name__)

SEND_TIMEOUT_S = 1.0


class ServiceManager:
    """Sends notifications to the service manager that started this process, if there is one."""

    def __init__(self) -> None:
        # Tasks must not inherit the variable: their programs would report as the service.
        self._socket = os.environ.pop("NOTIFY_SOCKET", "")

    def notify(self, state: str) -> None:
        """Send a state such as `READY=1`. A failure is logged, and not raised."""
        if not self._socket:
            return
        is_abstract = self._socket.startswith("@")
        address = "\0" + self._socket[1:] if is_abstract else self._socket
        try:
            with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as sender:
                sender.settimeout(SEND_TIMEOUT_S)
                sender.sendto(state.encode(), address)
        except OSError as error:
            logger.warning("service_manager_not_notified socket=%s error=%s", self._socket, error)
