"""`Sender`: delivers queued notifications to the webhook, in order and at least once.

A message leaves the outbox only after the webhook has accepted it. If the sending node fails in
between, its successor sends the message again, with the same ID.
"""

import logging
from collections.abc import Callable

from msgspec.structs import replace
from yarl import URL

from peerdisco.machine import Machine
from peerdisco.node.access.secret_store import SecretStore
from peerdisco.node.notifications import outbox
from peerdisco.node.notifications.core import NotificationsConfig, State
from peerdisco.node.notifications.formats import build_request
from peerdisco.node.notifications.outbox import Outbox, Report
from peerdisco.node.notifications.posting import NotDelivered, parse_url, post
from peerdisco.node.notifications.store import NotificationStore
from peerdisco.spec.reports.safe_texts import redact_error
from peerdisco.spec.variables import MissingSecret
from peerdisco_common.background import loop_time
from peerdisco_common.rest.webhook import Event

logger = logging.getLogger(__name__)

RETRY_AFTER_S_MAX = 3600.0
"""The longest wait that a webhook can request."""


class Sender:
    """Sends notifications from this node to the webhook. Its methods raise StorageError."""

    def __init__(
        self,
        machine: Machine,
        store: NotificationStore,
        secrets: SecretStore,
        cluster_id: str,
        config: NotificationsConfig,
    ) -> None:
        self.cluster_id = cluster_id
        self._machine = machine
        self._store = store
        self._secrets = secrets
        self._config = config

    async def find_url(self, secret: str) -> URL:
        """Return the webhook URL that is stored in a secret.

        Raises NotDelivered if the secret is missing, or if the URL is invalid.
        """
        try:
            ((_, text),) = await self._secrets.values(((secret, secret),))
        except MissingSecret as error:
            raise NotDelivered(str(error)) from None
        return parse_url(text)

    async def send(self, state: State, report: Report) -> None:
        """Send one notification to the webhook of `state`. Raises NotDelivered."""
        assert state.webhook is not None
        url = await self.find_url(state.webhook.secret)
        if report.event == Event.FAILED:  # Only the error of a run quotes a user's program.
            report = replace(report, detail=redact_error(report.detail))
        url, message = build_request(url, state, report, self.cluster_id)
        await post(url, message, self._machine.proxy_for, self._config.timeout_s)

    async def send_waiting(self, now: float) -> bool:
        """Try to deliver each waiting message once, and return True if none remains.

        Delivery stops at the first failure, which keeps the messages in order. However, a message
        that the webhook rejects is skipped. A filter may object to its text, and that must not
        block the other messages.
        """
        tried: set[str] = set()
        clock_offset_s = now - loop_time()
        state = await self._store.read()
        for _ in range(outbox.WAITING_MAX):
            report = next(
                (report for report in state.outbox.waiting if report.id not in tried), None
            )
            if report is None or state.webhook is None:
                break
            # A time beyond the limit comes from a clock that has been set back since then.
            if now < state.outbox.retry_at <= now + 2 * RETRY_AFTER_S_MAX:
                break
            tried.add(report.id)
            try:
                await self.send(state, report)
            except NotDelivered as error:
                state = await self._note_failure(error, state, loop_time() + clock_offset_s)
                if not error.is_rejected:
                    break
            else:
                state = await self._note_delivery(report, now)
        return not state.outbox.waiting

    async def _note_delivery(self, report: Report, now: float) -> State:
        logger.info("event=notification_delivered id=%s kind=%s", report.id, report.event)
        return await self._change(lambda old: outbox.note_delivery(old, report.id, now))

    async def _note_failure(self, failure: NotDelivered, before: State, now: float) -> State:
        error = str(failure)
        if error != before.outbox.error:
            logger.warning("event=notification_delayed error=%s", error)
        oldest_time = now - self._config.retry_for_s
        retry_at = failure.retry_after_s and now + min(failure.retry_after_s, RETRY_AFTER_S_MAX)
        return await self._change(
            lambda old: outbox.note_failure(replace(old, retry_at=retry_at), error, oldest_time)
        )

    async def _change(self, change: Callable[[Outbox], Outbox]) -> State:
        async def change_outbox(state: State) -> State:
            return replace(state, outbox=change(state.outbox)) if state.webhook else state

        return await self._store.change(change_outbox)
