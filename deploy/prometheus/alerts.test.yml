# Run by `promtool test rules alerts.test.yml`. A series has one value for each minute.
rule_files: [alerts.yml]
evaluation_interval: 1m
tests:
  - name: a restart is no alarm, a lost node is, and so are all
    interval: 1m
    input_series:
      - series: 'up{job="peerdisco", instance="a"}'
        values: 1 0 0 1x6 0x30
      - series: 'up{job="peerdisco", instance="b"}'
        values: 1x19 0x20
    promql_expr_test:
      - eval_time: 9m
        expr: count by (alertname) (ALERTS{alertstate="firing"})
        exp_samples: []
      - eval_time: 16m
        expr: count by (alertname) (ALERTS{alertstate="firing"})
        exp_samples: [{labels: '{alertname="PeerdiscoNodeDown"}', value: 1}]
      - eval_time: 23m
        expr: count by (alertname) (ALERTS{alertstate="firing"})
        exp_samples: [{labels: '{alertname="PeerdiscoNodeDown"}', value: 1}, {labels: '{alertname="PeerdiscoClusterDown"}', value: 1}]

  - name: data is unavailable when most nodes say so
    interval: 1m
    input_series:
      - series: 'peerdisco_verdict{job="peerdisco", instance="a", level="danger"}'
        values: 1x20
      - series: 'peerdisco_verdict{job="peerdisco", instance="b", level="danger"}'
        values: 0x9 1x10
      - series: 'peerdisco_verdict{job="peerdisco", instance="c", level="danger"}'
        values: 0x20
    promql_expr_test:
      - eval_time: 9m
        expr: count by (alertname) (ALERTS{alertstate="firing"})
        exp_samples: []
      - eval_time: 13m
        expr: count by (alertname) (ALERTS{alertstate="firing"})
        exp_samples: [{labels: '{alertname="PeerdiscoUnavailable"}', value: 1}]

  - name: two nodes cannot lose one anyway, three should
    interval: 1m
    input_series:
      - series: 'peerdisco_can_lose_nodes{job="peerdisco", instance="a"}'
        values: 0x80
      - series: 'peerdisco_lasting_members{job="peerdisco", instance="a"}'
        values: 2x39 3x40
    promql_expr_test:
      - eval_time: 39m
        expr: count by (alertname) (ALERTS{alertstate="firing"})
        exp_samples: []
      - eval_time: 71m
        expr: count by (alertname) (ALERTS{alertstate="firing"})
        exp_samples: [{labels: '{alertname="PeerdiscoCannotLoseNode"}', value: 1}]

  - name: lent nodes do not make three
    interval: 1m
    input_series:
      - series: 'peerdisco_can_lose_nodes{job="peerdisco", instance="a"}'
        values: 0x80
      - series: 'peerdisco_members{job="peerdisco", instance="a", state="alive"}'
        values: 3x80
      - series: 'peerdisco_lasting_members{job="peerdisco", instance="a"}'
        values: 1x39 3x40
    promql_expr_test:
      - eval_time: 39m
        expr: count by (alertname) (ALERTS{alertstate="firing"})
        exp_samples: []
      - eval_time: 71m
        expr: count by (alertname) (ALERTS{alertstate="firing"})
        exp_samples: [{labels: '{alertname="PeerdiscoCannotLoseNode"}', value: 1}]

  - name: a fault is brief at first, and lasts later
    interval: 1m
    input_series:
      - series: 'peerdisco_faulty_members{job="peerdisco", instance="a"}'
        values: 1x3 0x1 1x10
      - series: 'peerdisco_faulty_members{job="peerdisco", instance="b"}'
        values: 1x3 0x1 1x10
    promql_expr_test:
      - eval_time: 8m
        expr: count by (alertname) (ALERTS{alertstate="firing"})
        exp_samples: []
      - eval_time: 12m
        expr: count by (alertname) (ALERTS{alertstate="firing"})
        exp_samples: [{labels: '{alertname="PeerdiscoNodeFaulty"}', value: 1}]

  - name: a disk fills up
    interval: 1m
    input_series:
      - series: 'peerdisco_disk_state{job="peerdisco", instance="a", state="low"}'
        values: 1x19 0x10
      - series: 'peerdisco_disk_state{job="peerdisco", instance="a", state="read-only"}'
        values: 0x19 1x10
    promql_expr_test:
      - eval_time: 10m
        expr: count by (alertname) (ALERTS{alertstate="firing"})
        exp_samples: []
      - eval_time: 16m
        expr: count by (alertname) (ALERTS{alertstate="firing"})
        exp_samples: [{labels: '{alertname="PeerdiscoDiskLow"}', value: 1}]
      - eval_time: 23m
        expr: count by (alertname) (ALERTS{alertstate="firing"})
        exp_samples: [{labels: '{alertname="PeerdiscoDiskFull"}', value: 1}]

  - name: a long repair is no alarm while it sends
    interval: 1m
    input_series:
      - series: 'peerdisco_repair_pending_bytes{job="peerdisco", instance="a"}'
        values: 1000x90
      - series: 'peerdisco_repair_sent_bytes_total{job="peerdisco", instance="a"}'
        values: 0+10x40 400x50
    promql_expr_test:
      - eval_time: 40m
        expr: count by (alertname) (ALERTS{alertstate="firing"})
        exp_samples: []
      - eval_time: 85m
        expr: count by (alertname) (ALERTS{alertstate="firing"})
        exp_samples: [{labels: '{alertname="PeerdiscoRepairStalled"}', value: 1}]

  - name: a corrupt copy stays
    interval: 1m
    input_series:
      - series: 'peerdisco_corrupt_blobs{job="peerdisco", instance="a"}'
        values: 1x40
    promql_expr_test:
      - eval_time: 20m
        expr: count by (alertname) (ALERTS{alertstate="firing"})
        exp_samples: []
      - eval_time: 31m
        expr: count by (alertname) (ALERTS{alertstate="firing"})
        exp_samples: [{labels: '{alertname="PeerdiscoCorruptBlobs"}', value: 1}]

  - name: one failed job is no alarm
    interval: 1m
    input_series:
      - series: 'peerdisco_jobs_ended_total{job="peerdisco", instance="a", outcome="failed"}'
        values: 0 1x18 1+1x40
      - series: 'peerdisco_jobs_ended_total{job="peerdisco", instance="a", outcome="succeeded"}'
        values: 0x60
    promql_expr_test:
      - eval_time: 15m
        expr: count by (alertname) (ALERTS{alertstate="firing"})
        exp_samples: []
      - eval_time: 30m
        expr: count by (alertname) (ALERTS{alertstate="firing"})
        exp_samples: [{labels: '{alertname="PeerdiscoJobsFailing"}', value: 1}]

  - name: nor are many, if more succeed
    interval: 1m
    input_series:
      - series: 'peerdisco_jobs_ended_total{job="peerdisco", instance="a", outcome="failed"}'
        values: 0+1x40
      - series: 'peerdisco_jobs_ended_total{job="peerdisco", instance="b", outcome="succeeded"}'
        values: 0+2x40
    promql_expr_test:
      - eval_time: 35m
        expr: count by (alertname) (ALERTS{alertstate="firing"})
        exp_samples: []

  - name: the elections after one loss are no alarm
    interval: 1m
    input_series:
      - series: 'peerdisco_raft_elections_won_total{job="peerdisco", instance="a"}'
        values: 0 50x38 50+1x50
    promql_expr_test:
      - eval_time: 9m
        expr: count by (alertname) (ALERTS{alertstate="firing"})
        exp_samples: []
      - eval_time: 35m
        expr: count by (alertname) (ALERTS{alertstate="firing"})
        exp_samples: []
      - eval_time: 80m
        expr: count by (alertname) (ALERTS{alertstate="firing"})
        exp_samples: [{labels: '{alertname="PeerdiscoLeadersUnstable"}', value: 1}]

  - name: a slow event loop
    interval: 1m
    input_series:
      - series: 'peerdisco_event_loop_lag_seconds{job="peerdisco", instance="a"}'
        values: 5 0x8 2x20
    promql_expr_test:
      - eval_time: 11m
        expr: count by (alertname) (ALERTS{alertstate="firing"})
        exp_samples: []
      - eval_time: 21m
        expr: count by (alertname) (ALERTS{alertstate="firing"})
        exp_samples: [{labels: '{alertname="PeerdiscoEventLoopSlow"}', value: 1}]

  - name: a failed schedule, and then an overdue one
    interval: 1m
    input_series:
      - series: 'peerdisco_schedules_failed{job="peerdisco", instance="a"}'
        values: 1x4 0x10
      - series: 'peerdisco_schedules_overdue{job="peerdisco", instance="a"}'
        values: 1x15
    promql_expr_test:
      - eval_time: 2m
        expr: count by (alertname) (ALERTS{alertstate="firing"})
        exp_samples: [{labels: '{alertname="PeerdiscoScheduleFailed"}', value: 1}]
      - eval_time: 10m
        expr: count by (alertname) (ALERTS{alertstate="firing"})
        exp_samples: [{labels: '{alertname="PeerdiscoScheduleOverdue"}', value: 1}]

  - name: a held schedule, whose message does not reach the webhook
    interval: 1m
    input_series:
      - series: 'peerdisco_schedules_held{job="peerdisco", instance="a"}'
        values: 1x20
      - series: 'peerdisco_schedule_problem{job="peerdisco", instance="a", schedule="load", state="held"}'
        values: 1x20
      - series: 'peerdisco_notifications_undelivered{job="peerdisco", instance="a"}'
        values: 1x20
    alert_rule_test:
      - eval_time: 2m
        alertname: PeerdiscoScheduleHeld
        exp_alerts:
          - exp_labels: {job: peerdisco, schedule: load, severity: warning}
            exp_annotations:
              summary: "A schedule of peerdisco is held: run `peerdisco schedule resolve load`."
    promql_expr_test:
      - eval_time: 20m
        expr: count by (alertname) (ALERTS{alertstate="firing"})
        exp_samples:
          - {labels: '{alertname="PeerdiscoScheduleHeld"}', value: 1}
          - {labels: '{alertname="PeerdiscoNotificationsUndelivered"}', value: 1}

  - name: a zone that is cut off
    interval: 1m
    input_series:
      - series: 'peerdisco_zone_lost{job="peerdisco", instance="a", zone="west"}'
        values: 1x5
      - series: 'peerdisco_zone_lost{job="peerdisco", instance="b", zone="west"}'
        values: 1x5
      - series: 'peerdisco_zone_lost{job="peerdisco", instance="c", zone="west"}'
        values: 0x5
      - series: 'peerdisco_zone_lost{job="peerdisco", instance="a", zone="east"}'
        values: 0x5
      - series: 'peerdisco_zone_lost{job="peerdisco", instance="b", zone="east"}'
        values: 0x5
      - series: 'peerdisco_zone_lost{job="peerdisco", instance="c", zone="east"}'
        values: 1x5
    promql_expr_test:
      - eval_time: 4m
        expr: count by (alertname, zone) (ALERTS{alertstate="firing"})
        exp_samples: [{labels: '{alertname="PeerdiscoZoneLost", zone="west"}', value: 1}]
