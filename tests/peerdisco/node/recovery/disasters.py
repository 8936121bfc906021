"""A simulated cluster whose disks can be restored, and whose operator can recover it."""

from peerdisco.node.recovery.rollback import OVERRIDE_PATH
from peerdisco_common.fault_tolerance import summarize
from peerdisco_sim.world.machine import RESTORED_LOG, disk_of
from tests.peerdisco.node.joining.layouts import Spread


class Disasters(Spread):
    def __init__(self, world, names="abc", settings=None):
        super().__init__(world, names, settings)
        self.exits = {}
        self.ready.ended = self.exits.__setitem__

    def do(self, name, coroutine):
        return self.world.run_until_done(self.cluster.node(name).spawn(coroutine), 120.0)

    def write(self, name, value, tag="orders"):
        self.do(name, self.node(name).storage.tags.replace(tag, [(f"raw://{value}",)]))

    def read(self, name, tag="orders"):
        found = self.do(name, self.node(name).storage.tags.get(tag))
        return found.urls[0][0].removeprefix("raw://")

    def snapshot(self, name):
        return self.cluster.node(name).devices["store log"].snapshot()

    def restore(self, name, snapshot):
        self.stop(name)
        self.cluster.node(name).devices[RESTORED_LOG] = snapshot.snapshot()

    def put_back(self, name):
        del self.cluster.node(name).devices[RESTORED_LOG]

    def override(self, name):
        machine = self.cluster.node(name)
        writing = machine.run(lambda: disk_of(machine).write(OVERRIDE_PATH, b""))
        self.world.run_until_done(writing, 5.0)
        machine.kill()

    def stop(self, names):
        for name in names:
            self.cluster.cut_power(name)

    def start(self, names, wait_s=15.0):
        for name in names:
            self.exits.pop(name, None)
            self.cluster.restart(name)
        self.world.run_for(wait_s)

    def advance(self, name, lost, *, confirmed=True):
        return self.do(name, self.node(name).recovery.advance([*lost], confirmed=confirmed))

    def recover(self, name, lost):
        for _ in range(100):
            if (plan := self.advance(name, lost)).done:
                return
            self.world.run_for(0.5)
        raise AssertionError(plan)

    def status(self, name):
        api = self.node(name).api.cluster

        async def read():
            return summarize(api.status(), api.members())

        return self.do(name, read())
