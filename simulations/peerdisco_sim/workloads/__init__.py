"""The workloads: simulated users whose requests have known correct results.

tags         lists that grow and tags with all operations (`checkers/tags.py` judges)
blobs        put and read by concurrent clients, named by a tag
uploads      batches of small blobs, which must succeed on slow links
turnover     unreferenced blobs, for the garbage collection
versions     tags that are replaced, deleted and reverted, while garbage is collected
tombstones   tags and jobs that are deleted for good, while nodes forget their registers
wordcount    sort    join    ingest    pagerank    jobs one after the other
pipeline     jobs of four stages that overlap; their functions fail, and some results are temporary
scatter      pipelines whose tasks write something else in each attempt
written      such pipelines, whose tasks write a tag; some are killed
appends      two writers that append to one partitioned tag, and replace partitions
schedules    runs that are started by the clock, and by the changes of a tag
holds        scheduled runs that fail after an append, and the decisions about them
notifications  the messages of a webhook about runs that succeed or are killed
total_order  sorts by sampled ranges
reuse        pipelines that are cached or resumed, while their inputs and their code change
dirty        jobs with counters and bad records, also cached and resumed
scans        pipelines whose later stages read inputs, by decisions that may flip
overlap      pipelines whose stages overlap like a query's parallel steps, while disks run low
resources    jobs at the same time, whose stages ask for slots, memory, GPUs and labels
sharing      small queries on nodes that a batch job has filled
statements   short and long statements, which compete for granted and extra slots
libraries    jobs whose libraries or environments some nodes cannot have
foreign      jobs of a worker in another language
paused       word counts while an operator pauses and resumes nodes
mistake      jobs whose own code misbehaves
map          jobs over items, which take time, raise, crash and share large values
executor     such jobs that get further items while they run
limited      maps whose calls have a rate or a cap, and whose results are remembered
repeats      jobs with equal results, which are purged and stored again
small_jobs   many at once, some killed or purged
operator     nodes are drained, removed and added again
duties       jobs, a schedule, repair and a drain, which must proceed while nodes are faulty
churn        machines join, and daemons are stopped and restarted
upgrade      one node after another changes to another version
intruder     a program without the cluster's key sends to its nodes
"""

from collections.abc import Callable, Mapping
from functools import partial

from peerdisco_sim.run.arena import Workload
from peerdisco_sim.run.schedule import Value
from peerdisco_sim.workloads.appends import AppendsWork
from peerdisco_sim.workloads.batch import BatchWork, IngestWork, PageRankWork, PipelineWork
from peerdisco_sim.workloads.blobs import BlobsWork
from peerdisco_sim.workloads.churn import ChurnWork, UpgradeWork
from peerdisco_sim.workloads.crowd import CrowdWork
from peerdisco_sim.workloads.dirty import DirtyWork
from peerdisco_sim.workloads.duties import DutiesWork
from peerdisco_sim.workloads.granted_slots import StatementsWork
from peerdisco_sim.workloads.holds import HoldsWork
from peerdisco_sim.workloads.intruder import IntruderWork
from peerdisco_sim.workloads.items import ExecutorWork, MapWork
from peerdisco_sim.workloads.libraries import LibrariesWork
from peerdisco_sim.workloads.limited import LimitedWork
from peerdisco_sim.workloads.notifications import NotificationsWork
from peerdisco_sim.workloads.operator import OperatorWork
from peerdisco_sim.workloads.overlap import OverlapWork
from peerdisco_sim.workloads.pauses import PausedWork
from peerdisco_sim.workloads.programs import PROGRAMS, pipeline
from peerdisco_sim.workloads.repeats import RepeatsWork
from peerdisco_sim.workloads.resources import ResourcesWork
from peerdisco_sim.workloads.reuse import ReuseWork
from peerdisco_sim.workloads.scans import ScansWork
from peerdisco_sim.workloads.scattering import scattered
from peerdisco_sim.workloads.schedules import SchedulesWork
from peerdisco_sim.workloads.sharing import SharingWork
from peerdisco_sim.workloads.tags import TagsWork
from peerdisco_sim.workloads.tombstones import TombstonesWork
from peerdisco_sim.workloads.total_order import total_order
from peerdisco_sim.workloads.turnover import TurnoverWork
from peerdisco_sim.workloads.uploads import UploadsWork
from peerdisco_sim.workloads.versions import VersionsWork
from peerdisco_sim.workloads.written import WrittenWork

type Factory = Callable[[Mapping[str, Value]], Workload]

WORKLOADS: Mapping[str, Factory] = {
    "tags": partial(TagsWork, "tags"),
    "blobs": partial(BlobsWork, "blobs"),
    "uploads": partial(UploadsWork, "uploads"),
    "turnover": partial(TurnoverWork, "turnover"),
    "versions": partial(VersionsWork, "versions"),
    "tombstones": partial(TombstonesWork, "tombstones"),
    **{name: partial(BatchWork, name) for name in PROGRAMS},
    "ingest": partial(IngestWork, "ingest"),
    "pipeline": partial(PipelineWork, "pipeline", pipeline),
    "scatter": partial(PipelineWork, "scatter", scattered),
    "total_order": partial(PipelineWork, "total_order", total_order),
    "written": partial(WrittenWork, "written"),
    "appends": partial(AppendsWork, "appends"),
    "schedules": partial(SchedulesWork, "schedules"),
    "holds": partial(HoldsWork, "holds"),
    "notifications": partial(NotificationsWork, "notifications"),
    "resources": partial(ResourcesWork, "resources"),
    "sharing": partial(SharingWork, "sharing"),
    "statements": partial(StatementsWork, "statements"),
    "reuse": partial(ReuseWork, "reuse"),
    "dirty": partial(DirtyWork, "dirty"),
    "scans": partial(ScansWork, "scans"),
    "overlap": partial(OverlapWork, "overlap"),
    "libraries": partial(LibrariesWork, "libraries"),
    "pagerank": partial(PageRankWork, "pagerank"),
    "paused": PausedWork,
    "map": partial(MapWork, "map"),
    "executor": partial(ExecutorWork, "executor"),
    "limited": partial(LimitedWork, "limited"),
    "repeats": partial(RepeatsWork, "repeats"),
    "small_jobs": partial(CrowdWork, "small_jobs"),
    "churn": partial(ChurnWork, "churn"),
    "upgrade": partial(UpgradeWork, "upgrade"),
    "operator": partial(OperatorWork, "operator"),
    "duties": partial(DutiesWork, "duties"),
    "intruder": partial(IntruderWork, "intruder"),
}
"""The workload factories by name. A factory raises BadSchedule for an unknown parameter."""
