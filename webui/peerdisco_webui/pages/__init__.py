"""The pages of the web UI, which the node renders as HTML. Each subject has its own module.

`frame.py` adds what all pages share. `static/live.js` refreshes open pages; without JavaScript, the
user reloads them. Everything that the pages show or do is also available in the REST API.
"""

from collections.abc import Callable

from peerdisco_webui.http.routes import Route
from peerdisco_webui.job_lists import NewestJobs
from peerdisco_webui.pages.cluster import ClusterPages
from peerdisco_webui.pages.data import DataPages
from peerdisco_webui.pages.frame import Frame
from peerdisco_webui.pages.jobs import JobPages
from peerdisco_webui.pages.machines import MachinePages
from peerdisco_webui.pages.schedules import SchedulePages
from peerdisco_webui.pages.settings import SettingsPages
from peerdisco_webui.pages.stages import StagePages, StageReports
from peerdisco_webui.pages.storage import StoragePages
from peerdisco_webui.ports import Views
from peerdisco_webui.readings import Readings


class Pages:
    """Builds the handlers of all pages, and collects their routes."""

    def __init__(self, views: Views, wall_time: Callable[[], float]) -> None:
        frame = self.frame = Frame(views.cluster, wall_time)
        self.newest = NewestJobs(views.jobs)
        self.readings = Readings()
        reports = StageReports(views.tasks, views.job_details, self.readings)
        self.routes: tuple[Route, ...] = (
            *frame.routes(),
            *ClusterPages(frame, views, self.newest).routes(),
            *MachinePages(frame, views).routes(),
            *SchedulePages(frame, views).routes(),
            *SettingsPages(frame, views).routes(),
            *JobPages(frame, views, reports).routes(),
            *StagePages(frame, views, reports).routes(),
            *DataPages(frame, views, self.readings).routes(),
            *StoragePages(frame, views, self.readings).routes(),
        )
