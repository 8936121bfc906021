# Alerts for peerdisco; docs/monitoring.md has the scrape configuration and what to do about each.
# Each Prometheus job whose name begins with "peerdisco" is one cluster.
groups:
  - name: peerdisco
    rules:
      - alert: PeerdiscoClusterDown
        expr: max by (job) (up{job=~"peerdisco.*"}) == 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "No node of {{ $labels.job }} can be scraped: most are down, or the token has expired."

      # By most nodes: one that is cut off sees danger while the others work.
      - alert: PeerdiscoUnavailable
        expr: avg by (job) (peerdisco_verdict{level="danger"}) >= 0.5
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "Jobs or data of {{ $labels.job }} are unavailable: run `peerdisco status`."

      - alert: PeerdiscoNodeDown
        expr: up{job=~"peerdisco.*"} == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} cannot be scraped: restart the node, or remove it."

      # A faulty node can still be scraped.
      - alert: PeerdiscoNodeFaulty
        expr: max by (job) (peerdisco_faulty_members) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "A node of {{ $labels.job }} has a disk or network fault: run `peerdisco status`."

      # By most nodes, since a zone that is cut off reports the other zones as lost.
      - alert: PeerdiscoZoneLost
        expr: avg by (job, zone) (peerdisco_zone_lost) >= 0.5
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "Zone {{ $labels.zone }} of {{ $labels.job }} is down: check its power and network."

      - alert: PeerdiscoCannotLoseNode
        expr: |
          max by (job) (peerdisco_can_lose_nodes) == 0
          and max by (job) (peerdisco_lasting_members) >= 3
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }} cannot survive another failure: run `peerdisco status`."

      - alert: PeerdiscoDiskLow
        expr: peerdisco_disk_state{state="low"} == 1
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} is low on space and takes no new copies: free some."

      - alert: PeerdiscoDiskFull
        expr: peerdisco_disk_state{state="read-only"} == 1
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "The disk of {{ $labels.instance }} is full: free some space."

      - alert: PeerdiscoRepairStalled
        expr: peerdisco_repair_pending_bytes > 0 and rate(peerdisco_repair_sent_bytes_total[10m]) == 0
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} cannot send missing copies: check its log and the disks."

      - alert: PeerdiscoCorruptBlobs
        expr: peerdisco_corrupt_blobs > 0
        for: 30m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} has corrupt copies that it cannot replace: check its disk."

      - alert: PeerdiscoJobsFailing
        expr: |
          sum by (job) (increase(peerdisco_jobs_ended_total{outcome="failed"}[30m]))
            > 0.5 * sum by (job) (increase(peerdisco_jobs_ended_total[30m]))
          and sum by (job) (increase(peerdisco_jobs_ended_total[30m])) >= 3
        labels: {severity: warning}
        annotations:
          summary: "Most jobs of {{ $labels.job }} fail: run `peerdisco job list`."

      # During an outage, the nodes know the number of these schedules, but not their names.
      - alert: PeerdiscoScheduleFailed
        expr: >-
          max by (job, schedule) (peerdisco_schedule_problem{state="failed"})
          or on (job) max by (job) (peerdisco_schedules_failed) > 0
        labels: {severity: warning}
        annotations:
          summary: "A schedule of {{ $labels.job }} has failed: run `peerdisco schedule show {{ or $labels.schedule \"NAME\" }}`."

      - alert: PeerdiscoScheduleHeld
        expr: >-
          max by (job, schedule) (peerdisco_schedule_problem{state="held"})
          or on (job) max by (job) (peerdisco_schedules_held) > 0
        labels: {severity: warning}
        annotations:
          summary: "A schedule of {{ $labels.job }} is held: run `peerdisco schedule resolve {{ or $labels.schedule \"NAME\" }}`."

      - alert: PeerdiscoScheduleOverdue
        expr: >-
          max by (job, schedule) (peerdisco_schedule_problem{state="overdue"})
          or on (job) max by (job) (peerdisco_schedules_overdue) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "A schedule of {{ $labels.job }} cannot start its run: run `peerdisco schedule show {{ or $labels.schedule \"NAME\" }}`."

      - alert: PeerdiscoNotificationsUndelivered
        expr: max by (job) (peerdisco_notifications_undelivered) > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }} cannot notify its webhook: run `peerdisco webhook show`."

      # One lost node causes an election for each of its jobs, but only once.
      - alert: PeerdiscoLeadersUnstable
        expr: sum by (job) (increase(peerdisco_raft_elections_won_total[10m])) > 3
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: "Leaders in {{ $labels.job }} keep changing: check the load and the network."

      - alert: PeerdiscoEventLoopSlow
        expr: peerdisco_event_loop_lag_seconds > 1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} responds late: its machine is overloaded, or swaps."
