"""The coordinator's side of call limits: concurrency, rate limits, budgets and memoization.

`peerdisco/worker/calls/core.py` explains the protocol between tasks and the coordinator.

    service.py          answers the requests of tasks (start reading here)
    gate.py             divides `concurrency`, `rate` and `max_calls` among tasks
    throttle.py         lowers the rate while a server throttles calls
    health.py           combines the tasks' reports about failing servers
    results.py          stores memoized results, and assigns each missing key to one task
    index.py            maps each key to the location of its result
    tag_memo_store.py   keeps the result files in a tag
    provenance.py       detects changed library versions
    job_queue.py        runs jobs with the same `remember` name one after another
"""
