"""A workload that checks that an unreliable webhook is notified of every scheduled run.

Some of the runs are killed.

The runs are observed in the Raft logs of their jobs, and the messages at a web server on this
workload's machine. Messages about the schedules of other workloads are checked too.

H1  every finished run is reported, unless the cluster counts its message as given up
H2  no event is reported under two IDs, and no ID stands for two messages
H3  a message is true, and losses and recoveries of the fault tolerance alternate
"""

import asyncio
from collections.abc import Mapping
from contextlib import suppress

import msgspec
from aiohttp import web

from peerdisco.node.coordination.state.giving_up import make_abandoned_error
from peerdisco.node.coordination.state.log_events import JobPhase
from peerdisco.node.coordination.state.state import JobState
from peerdisco_common.rest.schedules import RunState, ScheduleView
from peerdisco_common.rest.webhook import Event, NewWebhook, Notification, WebhookView
from peerdisco_sim.run.client import Client, ClientError, Refused
from peerdisco_sim.run.schedule import Value
from peerdisco_sim.workloads.holds import count_slowly
from peerdisco_sim.workloads.schedules import REQUEST_S_MAX, add_schedule, call_api, observe_runs
from peerdisco_sim.workloads.work import API, RECOVERY_TIMEOUT_S, Work

NAME = "reported"
PORT = 8000
KILLED_SHARE = 0.5
REFUSED_SHARE = 0.2
SILENT_SHARE = 0.1
"""The fraction of messages that the webhook accepts but answers too late."""
SILENCE_S = 12.0
POLL_S = 0.25
_OUTCOMES = (Event.FAILED, Event.SUCCEEDED)
_TOLERANCE = (Event.TOLERANCE_LOST, Event.TOLERANCE_RESTORED)


class NotificationsWork(Work):
    """Sets the webhook, kills runs, and compares the messages with what has happened."""

    defaults: Mapping[str, Value] = {"period_s": 3, "outages": 0}
    """`outages` is the number of times that the loss of fault tolerance must be reported."""

    def __init__(self, name: str, params: Mapping[str, Value]) -> None:
        super().__init__(name, params)
        self._phases: dict[str, JobPhase] = {}
        self._messages: dict[str, Notification] = {}

    async def work(self) -> None:
        observe_runs(self.arena, self._note)
        self._responses = self.draws("responses")
        machine = self.arena.world.current
        assert machine is not None
        runner = web.ServerRunner(web.Server(self._receive, access_log=None), shutdown_timeout=0.1)
        await runner.setup()
        try:
            await web.TCPSite(runner, machine.ip, PORT).start()
            client = self.client()
            await _set_webhook(client, f"http://{machine.ip}:{PORT}/hook")
            await self._kill_runs(client)
            await self._expect_messages(client)
            await client.request(
                "DELETE", f"{API}/webhook", retry_for_s=REQUEST_S_MAX, repeatable=True
            )
        except ClientError as error:
            self.timed_out("using the webhook", error)
        finally:
            await runner.cleanup()

    async def _kill_runs(self, client: Client) -> None:
        cron = f"*/{self.number('period_s')} * * * * *"
        await add_schedule(client, NAME, count_slowly, cron=cron)
        draws = self.draws()
        handled = 0
        while not self.stopping:
            for name in list(self._phases)[handled:]:
                handled += 1
                if draws.random() < KILLED_SHARE:
                    with suppress(ClientError):  # The log tells whether the run was killed.
                        await client.request("POST", f"{API}/jobs/{name}/kill")
            await asyncio.sleep(POLL_S)
        await self.recovered()
        await call_api(client, "POST", f"schedules/{NAME}/pause")

    async def _expect_messages(self, client: Client) -> None:
        deadline = self.now + RECOVERY_TIMEOUT_S
        while missing := await self._find_missing(client):
            if self.now > deadline:
                self.wrong("H1 lost notification", f"the webhook has not heard of {missing}")
                return
            await asyncio.sleep(1.0)
        ordered = sorted(
            self._messages.values(), key=lambda received: int(received.id.split("-")[1])
        )
        changes = [message.event for message in ordered if message.event in _TOLERANCE]
        expected = [_TOLERANCE[number % 2] for number in range(len(changes))]
        if changes != expected and not (await _show_webhook(client)).dropped:
            self.wrong("H3 false notification", f"the fault tolerance was reported as {changes}")

    async def _find_missing(self, client: Client) -> list[str]:
        path = f"{API}/schedules/{NAME}"
        view = await client.call("GET", path, ScheduleView, retry_for_s=REQUEST_S_MAX)
        webhook = await _show_webhook(client)
        runs = [*self._phases, *(run.name for run in view.runs if run.state is RunState.STARTING)]
        reported = {sent.run for sent in self._messages.values() if sent.event in _OUTCOMES}
        missing = [run for run in runs if run not in reported]
        restored = sum(sent.event == Event.TOLERANCE_RESTORED for sent in self._messages.values())
        if restored < self.number("outages"):
            missing.append("an outage and its end")
        waiting = [message.id for message in webhook.waiting]
        return [*waiting, *missing] if waiting or len(missing) > webhook.dropped else []

    async def _receive(self, request: web.BaseRequest) -> web.Response:
        try:
            message = msgspec.json.decode(await request.read(), type=Notification)
        except OSError:  # The sending node has failed.
            return web.Response(status=400)
        draw = 1.0 if self.stopping else self._responses.random()
        if draw < REFUSED_SHARE:
            return web.Response(status=self._responses.choice((307, 403, 429, 500)))
        self._judge(message)
        if draw < REFUSED_SHARE + SILENT_SHARE:
            await asyncio.sleep(SILENCE_S)
        return web.Response()

    def _judge(self, message: Notification) -> None:
        if self._messages.setdefault(message.id, message) != message:
            self.wrong("H2 ambiguous notification", f"the ID {message.id} has two messages")
        if message.event in (*_OUTCOMES, Event.RECOVERED):
            same = (other for other in self._messages.values() if other.run == message.run)
            if len(ids := [other.id for other in same if other.event == message.event]) > 1:
                self.wrong("H2 doubled notification", f"{ids} all report {message.run}")
            phase = self._phases.get(message.run)
            is_true = (phase is JobPhase.READY) != (message.event == Event.FAILED)
            if message.schedule == NAME and (phase is JobPhase.ACTIVE or not is_true):
                self.wrong(
                    "H3 false notification", f"{message.event}, but {message.run} is {phase}"
                )
        self.operations += 1

    def _note(self, state: JobState) -> None:
        if state.spec is None or state.spec.run is None or state.spec.run.schedule != NAME:
            return
        name = state.spec.name
        if (
            state.error == make_abandoned_error()
        ):  # The schedule withdraws such a run, which never started.
            self._phases.pop(name, None)
        elif state.phase is not JobPhase.ACTIVE or name not in self._phases:
            self._phases[name] = state.phase


async def _set_webhook(client: Client, url: str) -> None:
    while True:
        try:
            await call_api(client, "PUT", "webhook", NewWebhook(url=url, successes=True))
        except Refused:  # A node that has just joined may not have announced its release yet.
            await asyncio.sleep(1.0)
        else:
            return


async def _show_webhook(client: Client) -> WebhookView:
    return await client.call("GET", f"{API}/webhook", WebhookView, retry_for_s=REQUEST_S_MAX)
