# Tests of alerts.yml. Run them with `promtool test rules alerts_test.yml`.
#
# Samples are one minute apart. Each alert is checked before its fault, while it is pending if it
# has a delay, and when it fires. Additional series must not trigger it.
rule_files:
  - alerts.yml

tests:
  - interval: 1m
    input_series:
      - series: 'up{job="weft-eu", instance="a"}'
        values: 1x9 0x9 1x9
      - series: 'up{job="node", instance="a"}'
        values: 0x30
    alert_rule_test:
      - {alertname: WeftTargetDown, eval_time: 9m, exp_alerts: []}
      - {alertname: WeftTargetDown, eval_time: 11m, exp_alerts: []}
      - alertname: WeftTargetDown
        eval_time: 12m
        exp_alerts:
          - exp_labels: {severity: critical, job: weft-eu, instance: a}
            exp_annotations:
              summary: "Prometheus cannot scrape a"
              runbook_url: docs/operations/runbook.md#wefttargetdown
      - {alertname: WeftTargetDown, eval_time: 20m, exp_alerts: []}

  - interval: 1m
    input_series:
      - series: 'weft_mesh_running{job="weft-eu", instance="a"}'
        values: 1x9 0x9 1x9
    alert_rule_test:
      - {alertname: WeftMeshStopped, eval_time: 9m, exp_alerts: []}
      - alertname: WeftMeshStopped
        eval_time: 10m
        exp_alerts:
          - exp_labels: {severity: critical, job: weft-eu, instance: a}
            exp_annotations:
              summary: "The mesh event loop of a has stopped"
              runbook_url: docs/operations/runbook.md#weftmeshstopped
      - {alertname: WeftMeshStopped, eval_time: 20m, exp_alerts: []}

  - interval: 1m
    input_series:
      - series: 'weft_ready{job="weft-eu", instance="a"}'
        values: 1x9 0x9 1x9
    alert_rule_test:
      - {alertname: WeftNotReady, eval_time: 9m, exp_alerts: []}
      - {alertname: WeftNotReady, eval_time: 10m, exp_alerts: []}
      - alertname: WeftNotReady
        eval_time: 11m
        exp_alerts:
          - exp_labels: {severity: warning, job: weft-eu, instance: a}
            exp_annotations:
              summary: "a is not ready"
              runbook_url: docs/operations/runbook.md#weftnotready
      - {alertname: WeftNotReady, eval_time: 20m, exp_alerts: []}

  - interval: 1m
    input_series:
      - series: 'weft_health{job="weft-eu", instance="a"}'
        values: 1x9 2x9 1x9
    alert_rule_test:
      - {alertname: WeftUnhealthy, eval_time: 9m, exp_alerts: []}
      - {alertname: WeftUnhealthy, eval_time: 11m, exp_alerts: []}
      - alertname: WeftUnhealthy
        eval_time: 12m
        exp_alerts:
          - exp_labels: {severity: critical, job: weft-eu, instance: a}
            exp_annotations:
              summary: "a is unhealthy"
              runbook_url: docs/operations/runbook.md#weftunhealthy
      - {alertname: WeftUnhealthy, eval_time: 20m, exp_alerts: []}

  - interval: 1m
    input_series:
      - series: 'weft_health{job="weft-eu", instance="a"}'
        values: 0x9 1x19 0x9
      - series: 'weft_health{job="weft-eu", instance="b"}'
        values: 0x9 1x19 0x9
      - series: 'weft_health{job="weft-eu", instance="c"}'
        values: 0x40
    alert_rule_test:
      - {alertname: WeftDegraded, eval_time: 9m, exp_alerts: []}
      - {alertname: WeftDegraded, eval_time: 24m, exp_alerts: []}
      - alertname: WeftDegraded
        eval_time: 25m
        exp_alerts:
          - exp_labels: {severity: warning, job: weft-eu}
            exp_annotations:
              summary: "Degraded peers in weft-eu: 2"
              runbook_url: docs/operations/runbook.md#weftdegraded
      - {alertname: WeftDegraded, eval_time: 30m, exp_alerts: []}

  - interval: 1m
    input_series:
      - series: 'weft_findings{job="weft-eu", instance="a", code="member_down"}'
        values: 0x9 1x9 0x10
    alert_rule_test:
      - {alertname: WeftMemberDown, eval_time: 9m, exp_alerts: []}
      - {alertname: WeftMemberDown, eval_time: 11m, exp_alerts: []}
      - alertname: WeftMemberDown
        eval_time: 12m
        exp_alerts:
          - exp_labels: {severity: warning, job: weft-eu}
            exp_annotations:
              summary: "Members down in weft-eu: 1"
              runbook_url: docs/operations/runbook.md#weftmemberdown
      - {alertname: WeftMemberDown, eval_time: 20m, exp_alerts: []}

  - interval: 1m
    input_series:
      - series: 'weft_members_by_state{job="weft-eu", instance="a", state="suspect"}'
        values: 0x14 1 0x14 1 0 0 1 0 0 1 0 0 1 0 0 1 0 0 1 0x20
      - series: 'weft_members_by_state{job="weft-eu", instance="a", state="alive"}'
        values: 5x70
    alert_rule_test:
      - {alertname: WeftMemberSuspect, eval_time: 25m, exp_alerts: []}
      - {alertname: WeftMemberSuspect, eval_time: 35m, exp_alerts: []}
      - alertname: WeftMemberSuspect
        eval_time: 45m
        exp_alerts:
          - exp_labels: {severity: warning, job: weft-eu}
            exp_annotations:
              summary: "Members of weft-eu are repeatedly suspected"
              runbook_url: docs/operations/runbook.md#weftmembersuspect
      - {alertname: WeftMemberSuspect, eval_time: 60m, exp_alerts: []}

  - interval: 1m
    input_series:
      - series: 'weft_members{job="weft-eu", instance="a"}'
        values: 3x9 2x9 3x9
      - series: 'weft_members{job="weft-eu", instance="b"}'
        values: 3x9 2x9 3x9
      - series: 'weft_members{job="weft-eu", instance="c"}'
        values: 3x9 1x9 3x9
      - series: 'weft_members{job="weft-us", instance="d"}'
        values: 1x30
    alert_rule_test:
      - {alertname: WeftMeshPartitioned, eval_time: 9m, exp_alerts: []}
      - {alertname: WeftMeshPartitioned, eval_time: 11m, exp_alerts: []}
      - alertname: WeftMeshPartitioned
        eval_time: 12m
        exp_alerts:
          - exp_labels: {severity: critical, job: weft-eu}
            exp_annotations:
              summary: "Running peers of weft-eu do not all see each other"
              runbook_url: docs/operations/runbook.md#weftmeshpartitioned
      - {alertname: WeftMeshPartitioned, eval_time: 20m, exp_alerts: []}

  - interval: 1m
    input_series:
      - series: 'weft_horizon_lag_seconds{job="weft-eu", instance="a"}'
        values: 29x9 31 31 Inf 31x6 29x9
    alert_rule_test:
      - {alertname: WeftStalenessHigh, eval_time: 9m, exp_alerts: []}
      - {alertname: WeftStalenessHigh, eval_time: 11m, exp_alerts: []}
      - alertname: WeftStalenessHigh
        eval_time: 12m
        exp_alerts:
          - exp_labels: {severity: critical, job: weft-eu, instance: a}
            exp_annotations:
              summary: "The staleness bound of a exceeds 30 s"
              runbook_url: docs/operations/runbook.md#weftstalenesshigh
      - {alertname: WeftStalenessHigh, eval_time: 20m, exp_alerts: []}

  - interval: 1m
    input_series:
      - series: 'weft_cache_violations_total{job="weft-eu", instance="a", namespace="users"}'
        values: 3x9 4x80
    alert_rule_test:
      - {alertname: WeftCoherenceViolation, eval_time: 9m, exp_alerts: []}
      - alertname: WeftCoherenceViolation
        eval_time: 10m
        exp_alerts:
          - exp_labels: {severity: critical, job: weft-eu, instance: a, namespace: users}
            exp_annotations:
              summary: "A value of users on a differed from its source"
              runbook_url: docs/operations/runbook.md#weftcoherenceviolation
      - {alertname: WeftCoherenceViolation, eval_time: 75m, exp_alerts: []}

  - interval: 1m
    input_series:
      - series: 'weft_records_missing{job="weft-eu", instance="a"}'
        values: 0x9 1x9 0x9
    alert_rule_test:
      - {alertname: WeftRecordsMissing, eval_time: 9m, exp_alerts: []}
      - {alertname: WeftRecordsMissing, eval_time: 10m, exp_alerts: []}
      - alertname: WeftRecordsMissing
        eval_time: 11m
        exp_alerts:
          - exp_labels: {severity: warning, job: weft-eu, instance: a}
            exp_annotations:
              summary: "a cannot recover missing records"
              runbook_url: docs/operations/runbook.md#weftrecordsmissing
      - {alertname: WeftRecordsMissing, eval_time: 20m, exp_alerts: []}

  - interval: 1m
    input_series:
      - series: 'weft_flushes_total{job="weft-eu", instance="a", reason="gone"}'
        values: 3x9 4x80
      - series: 'weft_flushes_total{job="weft-eu", instance="a", reason="joined"}'
        values: 0x4 1x30
    alert_rule_test:
      - {alertname: WeftCachesFlushed, eval_time: 9m, exp_alerts: []}
      - alertname: WeftCachesFlushed
        eval_time: 10m
        exp_alerts:
          - exp_labels: {severity: warning, job: weft-eu, instance: a, reason: gone}
            exp_annotations:
              summary: "a flushed its caches (gone)"
              runbook_url: docs/operations/runbook.md#weftcachesflushed
      - {alertname: WeftCachesFlushed, eval_time: 25m, exp_alerts: []}

  - interval: 1m
    input_series:
      - series: 'weft_cache_capacity_misses_total{job="weft-eu", instance="a", namespace="users"}'
        values: 0+49x40 2060+100x60
      - series: 'weft_cache_hits_total{job="weft-eu", instance="a", namespace="users"}'
        values: 0+800x101
      - series: 'weft_cache_misses_total{job="weft-eu", instance="a", namespace="users"}'
        values: 0+200x101
    alert_rule_test:
      - {alertname: WeftCacheTooSmall, eval_time: 40m, exp_alerts: []}
      - {alertname: WeftCacheTooSmall, eval_time: 65m, exp_alerts: []}
      - alertname: WeftCacheTooSmall
        eval_time: 75m
        exp_alerts:
          - exp_labels: {severity: info, job: weft-eu, instance: a, namespace: users}
            exp_annotations:
              summary: "users on a reloads keys that it has just evicted"
              runbook_url: docs/operations/runbook.md#weftcachetoosmall

  - interval: 1m
    input_series:
      - series: 'weft_queue_records{job="weft-eu", instance="a"}'
        values: 80x9 81x9 80x9
      - series: 'weft_queue_limit_records{job="weft-eu", instance="a"}'
        values: 100x30
    alert_rule_test:
      - {alertname: WeftPublishQueueNearlyFull, eval_time: 9m, exp_alerts: []}
      - {alertname: WeftPublishQueueNearlyFull, eval_time: 10m, exp_alerts: []}
      - alertname: WeftPublishQueueNearlyFull
        eval_time: 11m
        exp_alerts:
          - exp_labels: {severity: warning, job: weft-eu, instance: a}
            exp_annotations:
              summary: "The publish queue of a is nearly full"
              runbook_url: docs/operations/runbook.md#weftpublishqueuenearlyfull
      - {alertname: WeftPublishQueueNearlyFull, eval_time: 20m, exp_alerts: []}

  - interval: 1m
    input_series:
      - series: 'weft_receivers_lagging{job="weft-eu", instance="a"}'
        values: 0x9 1x9 0x9
    alert_rule_test:
      - {alertname: WeftReceiversLagging, eval_time: 9m, exp_alerts: []}
      - {alertname: WeftReceiversLagging, eval_time: 10m, exp_alerts: []}
      - alertname: WeftReceiversLagging
        eval_time: 11m
        exp_alerts:
          - exp_labels: {severity: warning, job: weft-eu, instance: a}
            exp_annotations:
              summary: "Receivers are not keeping up with a"
              runbook_url: docs/operations/runbook.md#weftreceiverslagging
      - {alertname: WeftReceiversLagging, eval_time: 20m, exp_alerts: []}

  - interval: 1m
    input_series:
      - series: 'weft_acks_total{job="weft-eu", instance="a", result="unconfirmed"}'
        values: 0+4x9 56+20x9
      - series: 'weft_acks_total{job="weft-eu", instance="a", result="met"}'
        values: 0+96x19
      - series: 'weft_acks_total{job="weft-eu", instance="a", result="refused"}'
        values: 0+900x19
    alert_rule_test:
      - {alertname: WeftAcksTimingOut, eval_time: 9m, exp_alerts: []}
      - {alertname: WeftAcksTimingOut, eval_time: 10m, exp_alerts: []}
      - alertname: WeftAcksTimingOut
        eval_time: 11m
        exp_alerts:
          - exp_labels: {severity: warning, job: weft-eu}
            exp_annotations:
              summary: "Over 5% of acknowledged writes in weft-eu time out"
              runbook_url: docs/operations/runbook.md#weftackstimingout

  - interval: 1m
    input_series:
      - series: 'weft_packets_dropped_total{job="weft-eu", instance="a", reason="past_version"}'
        values: 3x9 4x80
      - series: 'weft_packets_dropped_total{job="weft-eu", instance="a", reason="foreign_cluster"}'
        values: 0+5x30
    alert_rule_test:
      - {alertname: WeftPacketsRejected, eval_time: 9m, exp_alerts: []}
      - alertname: WeftPacketsRejected
        eval_time: 10m
        exp_alerts:
          - exp_labels: {severity: warning, job: weft-eu, instance: a, reason: past_version}
            exp_annotations:
              summary: "a rejects packets (past_version)"
              runbook_url: docs/operations/runbook.md#weftpacketsrejected
      - {alertname: WeftPacketsRejected, eval_time: 25m, exp_alerts: []}

  - interval: 1m
    input_series:
      - series: 'weft_kernel_drops_total{job="weft-eu", instance="a"}'
        values: 3x9 4x80
    alert_rule_test:
      - {alertname: WeftKernelDrops, eval_time: 9m, exp_alerts: []}
      - alertname: WeftKernelDrops
        eval_time: 10m
        exp_alerts:
          - exp_labels: {severity: info, job: weft-eu, instance: a}
            exp_annotations:
              summary: "The receive buffer of a overflows"
              runbook_url: docs/operations/runbook.md#weftkerneldrops
      - {alertname: WeftKernelDrops, eval_time: 25m, exp_alerts: []}

  - interval: 1m
    input_series:
      - series: 'weft_broker_disconnected{job="weft-eu", instance="a"}'
        values: 0x9 1x9 0x9
    alert_rule_test:
      - {alertname: WeftBrokerDisconnected, eval_time: 9m, exp_alerts: []}
      - {alertname: WeftBrokerDisconnected, eval_time: 10m, exp_alerts: []}
      - alertname: WeftBrokerDisconnected
        eval_time: 11m
        exp_alerts:
          - exp_labels: {severity: critical, job: weft-eu, instance: a}
            exp_annotations:
              summary: "a is disconnected from its broker"
              runbook_url: docs/operations/runbook.md#weftbrokerdisconnected
      - {alertname: WeftBrokerDisconnected, eval_time: 20m, exp_alerts: []}

  - interval: 1m
    input_series:
      - series: 'weft_sink_failing{job="weft-eu", instance="a", sink="cdn"}'
        values: 0x9 1x9 0x9
    alert_rule_test:
      - {alertname: WeftSinkFailing, eval_time: 9m, exp_alerts: []}
      - {alertname: WeftSinkFailing, eval_time: 11m, exp_alerts: []}
      - alertname: WeftSinkFailing
        eval_time: 12m
        exp_alerts:
          - exp_labels: {severity: warning, job: weft-eu, instance: a, sink: cdn}
            exp_annotations:
              summary: "a cannot deliver to the sink cdn"
              runbook_url: docs/operations/runbook.md#weftsinkfailing
      - {alertname: WeftSinkFailing, eval_time: 20m, exp_alerts: []}

  - interval: 1m
    input_series:
      - series: 'weft_sink_active{job="weft-eu", instance="a", sink="cdn"}'
        values: 1x9 0x19
      - series: 'weft_sink_active{job="weft-eu", instance="b", sink="cdn"}'
        values: 0x19 1x9
    alert_rule_test:
      - {alertname: WeftSinkInactive, eval_time: 9m, exp_alerts: []}
      - {alertname: WeftSinkInactive, eval_time: 11m, exp_alerts: []}
      - alertname: WeftSinkInactive
        eval_time: 12m
        exp_alerts:
          - exp_labels: {severity: warning, job: weft-eu, sink: cdn}
            exp_annotations:
              summary: "No agent in weft-eu delivers to the sink cdn"
              runbook_url: docs/operations/runbook.md#weftsinkinactive
      - {alertname: WeftSinkInactive, eval_time: 25m, exp_alerts: []}

  - interval: 1m
    input_series:
      - series: 'weft_sink_gaps_total{job="weft-eu", instance="a", sink="cdn"}'
        values: 3x9 4x80
      - series: 'weft_sink_refused_total{job="weft-eu", instance="a", sink="cdn"}'
        values: 2x90
    alert_rule_test:
      - {alertname: WeftSinkGap, eval_time: 9m, exp_alerts: []}
      - alertname: WeftSinkGap
        eval_time: 10m
        exp_alerts:
          - exp_labels: {severity: warning, job: weft-eu, instance: a, sink: cdn}
            exp_annotations:
              summary: "The sink cdn on a could not forward a change"
              runbook_url: docs/operations/runbook.md#weftsinkgap
      - {alertname: WeftSinkGap, eval_time: 25m, exp_alerts: []}

  - interval: 1m
    input_series:
      - series: 'weft_sink_gaps_total{job="weft-eu", instance="a", sink="cdn"}'
        values: 3x90
      - series: 'weft_sink_refused_total{job="weft-eu", instance="a", sink="cdn"}'
        values: 0x9 1x80
    alert_rule_test:
      - {alertname: WeftSinkGap, eval_time: 9m, exp_alerts: []}
      - alertname: WeftSinkGap
        eval_time: 10m
        exp_alerts:
          - exp_labels: {severity: warning, job: weft-eu, instance: a, sink: cdn}
            exp_annotations:
              summary: "The sink cdn on a could not forward a change"
              runbook_url: docs/operations/runbook.md#weftsinkgap
      - {alertname: WeftSinkGap, eval_time: 25m, exp_alerts: []}

  - interval: 1m
    input_series:
      - series: 'weft_sink_lag_seconds{job="weft-eu", instance="a", sink="cdn"}'
        values: 60x9 61x9 0x9
    alert_rule_test:
      - {alertname: WeftSinkLagging, eval_time: 11m, exp_alerts: []}
      - alertname: WeftSinkLagging
        eval_time: 12m
        exp_alerts:
          - exp_labels: {severity: warning, job: weft-eu, instance: a, sink: cdn}
            exp_annotations:
              summary: "The sink cdn on a is over a minute behind"
              runbook_url: docs/operations/runbook.md#weftsinklagging
      - {alertname: WeftSinkLagging, eval_time: 20m, exp_alerts: []}

  - interval: 1m
    input_series:
      - series: 'weft_sink_set_aside{job="weft-eu", instance="a", sink="cdn"}'
        values: 0x9 1x9 0x9
    alert_rule_test:
      - {alertname: WeftSinkKeysSetAside, eval_time: 14m, exp_alerts: []}
      - alertname: WeftSinkKeysSetAside
        eval_time: 15m
        exp_alerts:
          - exp_labels: {severity: warning, job: weft-eu, sink: cdn}
            exp_annotations:
              summary: "The sink cdn in weft-eu cannot deliver some keys"
              runbook_url: docs/operations/runbook.md#weftsinkkeyssetaside
      - {alertname: WeftSinkKeysSetAside, eval_time: 20m, exp_alerts: []}

  - interval: 1m
    input_series:
      - series: 'weft_sink_incomplete{job="weft-eu", instance="a", sink="cdn"}'
        values: 0x9 1x9 0x9
      - series: 'weft_sink_active{job="weft-eu", instance="a", sink="cdn"}'
        values: 1x30
    alert_rule_test:
      - {alertname: WeftSinkGap, eval_time: 9m, exp_alerts: []}
      - alertname: WeftSinkGap
        eval_time: 10m
        exp_alerts:
          - exp_labels: {severity: warning, job: weft-eu, instance: a, sink: cdn}
            exp_annotations:
              summary: "The sink cdn on a could not forward a change"
              runbook_url: docs/operations/runbook.md#weftsinkgap
      - {alertname: WeftSinkGap, eval_time: 20m, exp_alerts: []}

  - interval: 1m
    input_series:
      - series: 'weft_snapshot_failures_total{job="weft-eu", instance="a", namespace="carts"}'
        values: 3x9 4x80
    alert_rule_test:
      - {alertname: WeftSnapshotFailing, eval_time: 9m, exp_alerts: []}
      - alertname: WeftSnapshotFailing
        eval_time: 10m
        exp_alerts:
          - exp_labels: {severity: warning, job: weft-eu, instance: a, namespace: carts}
            exp_annotations:
              summary: "a cannot save carts"
              runbook_url: docs/operations/runbook.md#weftsnapshotfailing
      - {alertname: WeftSnapshotFailing, eval_time: 20m, exp_alerts: []}

  - interval: 1m
    input_series:
      - series: 'weft_snapshot_age_seconds{job="weft-eu", instance="a", namespace="carts"}'
        values: 180x9 181x9 180x9
    alert_rule_test:
      - {alertname: WeftSnapshotOld, eval_time: 9m, exp_alerts: []}
      - alertname: WeftSnapshotOld
        eval_time: 10m
        exp_alerts:
          - exp_labels: {severity: warning, job: weft-eu, instance: a, namespace: carts}
            exp_annotations:
              summary: "The snapshot of carts on a is out of date"
              runbook_url: docs/operations/runbook.md#weftsnapshotold
      - {alertname: WeftSnapshotOld, eval_time: 20m, exp_alerts: []}

  - interval: 1m
    input_series:
      - series: 'weft_resp_has_leader{job="weft-eu", instance="a"}'
        values: 1x9 0x9 1x9
    alert_rule_test:
      - {alertname: WeftRedisNoLeader, eval_time: 9m, exp_alerts: []}
      - {alertname: WeftRedisNoLeader, eval_time: 10m, exp_alerts: []}
      - alertname: WeftRedisNoLeader
        eval_time: 11m
        exp_alerts:
          - exp_labels: {severity: critical, job: weft-eu, instance: a}
            exp_annotations:
              summary: "a knows no Redis leader"
              runbook_url: docs/operations/runbook.md#weftredisnoleader
      - {alertname: WeftRedisNoLeader, eval_time: 20m, exp_alerts: []}

  - interval: 1m
    input_series:
      - series: 'weft_resp_is_leader{job="weft-eu", instance="a"}'
        values: 1x30
      - series: 'weft_resp_is_leader{job="weft-eu", instance="b"}'
        values: 0x9 1x9 0x9
      - series: 'weft_resp_is_leader{job="weft-us", instance="c"}'
        values: 1x30
    alert_rule_test:
      - {alertname: WeftRedisSeveralLeaders, eval_time: 9m, exp_alerts: []}
      - {alertname: WeftRedisSeveralLeaders, eval_time: 10m, exp_alerts: []}
      - alertname: WeftRedisSeveralLeaders
        eval_time: 11m
        exp_alerts:
          - exp_labels: {severity: critical, job: weft-eu}
            exp_annotations:
              summary: "weft-eu has 2 Redis leaders"
              runbook_url: docs/operations/runbook.md#weftredisseveralleaders
      - {alertname: WeftRedisSeveralLeaders, eval_time: 20m, exp_alerts: []}

  - interval: 1m
    input_series:
      - series: 'weft_resp_connections_rejected_total{job="weft-eu", instance="a"}'
        values: 3x9 4x80
    alert_rule_test:
      - {alertname: WeftRedisClientsRejected, eval_time: 9m, exp_alerts: []}
      - alertname: WeftRedisClientsRejected
        eval_time: 10m
        exp_alerts:
          - exp_labels: {severity: warning, job: weft-eu, instance: a}
            exp_annotations:
              summary: "a refuses Redis clients"
              runbook_url: docs/operations/runbook.md#weftredisclientsrejected
      - {alertname: WeftRedisClientsRejected, eval_time: 20m, exp_alerts: []}

  - interval: 1m
    input_series:
      - series: 'weft_strong_has_leader{job="weft-eu", instance="a"}'
        values: 1x9 0x9 1x9
    alert_rule_test:
      - {alertname: WeftStrongNoLeader, eval_time: 9m, exp_alerts: []}
      - {alertname: WeftStrongNoLeader, eval_time: 10m, exp_alerts: []}
      - alertname: WeftStrongNoLeader
        eval_time: 11m
        exp_alerts:
          - exp_labels: {severity: critical, job: weft-eu, instance: a}
            exp_annotations:
              summary: "a knows no leader of the strong group"
              runbook_url: docs/operations/runbook.md#weftstrongnoleader
      - {alertname: WeftStrongNoLeader, eval_time: 20m, exp_alerts: []}

  - interval: 1m
    input_series:
      - series: 'weft_strong_has_problem{job="weft-eu", instance="a"}'
        values: 0x9 1x9 0x9
    alert_rule_test:
      - {alertname: WeftStrongVoterProblem, eval_time: 9m, exp_alerts: []}
      - {alertname: WeftStrongVoterProblem, eval_time: 10m, exp_alerts: []}
      - alertname: WeftStrongVoterProblem
        eval_time: 11m
        exp_alerts:
          - exp_labels: {severity: warning, job: weft-eu, instance: a}
            exp_annotations:
              summary: "The voter a is not working"
              runbook_url: docs/operations/runbook.md#weftstrongvoterproblem
      - {alertname: WeftStrongVoterProblem, eval_time: 20m, exp_alerts: []}

  - interval: 1m
    input_series:
      - series: 'weft_strong_bytes{job="weft-eu", instance="a"}'
        values: 80x9 81x9 80x9
      - series: 'weft_strong_limit_bytes{job="weft-eu", instance="a"}'
        values: 100x30
    alert_rule_test:
      - {alertname: WeftStrongNearlyFull, eval_time: 9m, exp_alerts: []}
      - alertname: WeftStrongNearlyFull
        eval_time: 10m
        exp_alerts:
          - exp_labels: {severity: warning, job: weft-eu}
            exp_annotations:
              summary: "The strong group of weft-eu is nearly full"
              runbook_url: docs/operations/runbook.md#weftstrongnearlyfull
      - {alertname: WeftStrongNearlyFull, eval_time: 20m, exp_alerts: []}

  - interval: 1m
    input_series:
      - series: 'weft_region_connections{job="weft-eu", instance="a", region="us"}'
        values: 1x9 0x9 1x9
      - series: 'weft_region_connections{job="weft-eu", instance="b", region="us"}'
        values: 0x30
      - series: 'weft_region_connections{job="weft-eu", instance="a", region="ap"}'
        values: 1x30
    alert_rule_test:
      - {alertname: WeftRegionDisconnected, eval_time: 9m, exp_alerts: []}
      - {alertname: WeftRegionDisconnected, eval_time: 10m, exp_alerts: []}
      - alertname: WeftRegionDisconnected
        eval_time: 11m
        exp_alerts:
          - exp_labels: {severity: critical, job: weft-eu, region: us}
            exp_annotations:
              summary: "No gateway of weft-eu can reach us"
              runbook_url: docs/operations/runbook.md#weftregiondisconnected
      - {alertname: WeftRegionDisconnected, eval_time: 20m, exp_alerts: []}

  - interval: 1m
    input_series:
      - series: 'weft_region_connections{job="weft-eu", instance="a", region="us"}'
        values: 1x9 0x9 1x9
      - series: 'weft_region_connections{job="weft-eu", instance="b", region="us"}'
        values: 1x30
      - series: 'weft_region_connections{job="weft-eu", instance="a", region="ap"}'
        values: 0x30
    alert_rule_test:
      - {alertname: WeftGatewayDisconnected, eval_time: 9m, exp_alerts: []}
      - {alertname: WeftGatewayDisconnected, eval_time: 10m, exp_alerts: []}
      - alertname: WeftGatewayDisconnected
        eval_time: 11m
        exp_alerts:
          - exp_labels: {severity: warning, job: weft-eu, instance: a, region: us}
            exp_annotations:
              summary: "The gateway a cannot reach us"
              runbook_url: docs/operations/runbook.md#weftgatewaydisconnected
      - {alertname: WeftGatewayDisconnected, eval_time: 20m, exp_alerts: []}

  - interval: 1m
    input_series:
      - series: 'weft_region_lag_seconds{job="weft-eu", instance="a", region="us"}'
        values: 5x9 6x9 5x9
      - series: 'weft_region_lag_seconds{job="weft-eu", instance="a", region="ap"}'
        values: 1x30
    alert_rule_test:
      - {alertname: WeftRegionLagging, eval_time: 9m, exp_alerts: []}
      - {alertname: WeftRegionLagging, eval_time: 10m, exp_alerts: []}
      - alertname: WeftRegionLagging
        eval_time: 11m
        exp_alerts:
          - exp_labels: {severity: warning, job: weft-eu, region: us}
            exp_annotations:
              summary: "weft-eu is more than 5 s behind us"
              runbook_url: docs/operations/runbook.md#weftregionlagging
      - {alertname: WeftRegionLagging, eval_time: 20m, exp_alerts: []}

  - interval: 1m
    input_series:
      - series: 'weft_operations_total{job="weft-eu", instance="a", result="met"}'
        values: 0+96x19
      - series: 'weft_operations_total{job="weft-eu", instance="a", result="timed_out"}'
        values: 0+4x9 56+20x9
      - series: 'weft_operations_total{job="weft-eu", instance="a", result="abandoned"}'
        values: 0+50x19
    alert_rule_test:
      - {alertname: WeftRegionWaitsFailing, eval_time: 9m, exp_alerts: []}
      - {alertname: WeftRegionWaitsFailing, eval_time: 10m, exp_alerts: []}
      - alertname: WeftRegionWaitsFailing
        eval_time: 11m
        exp_alerts:
          - exp_labels: {severity: warning, job: weft-eu}
            exp_annotations:
              summary: "Over 5% of the waits of weft-eu for other regions fail"
              runbook_url: docs/operations/runbook.md#weftregionwaitsfailing

  - interval: 1m
    input_series:
      - series: 'weft_operations_waited_seconds_total{job="weft-eu", instance="a"}'
        values: 0+49x9 541+100x9
      - series: 'weft_operations_total{job="weft-eu", instance="a", result="met"}'
        values: 0+10x19
    alert_rule_test:
      - {alertname: WeftRegionWaitsSlow, eval_time: 9m, exp_alerts: []}
      - {alertname: WeftRegionWaitsSlow, eval_time: 10m, exp_alerts: []}
      - alertname: WeftRegionWaitsSlow
        eval_time: 11m
        exp_alerts:
          - exp_labels: {severity: warning, job: weft-eu}
            exp_annotations:
              summary: "The waits of weft-eu for other regions average more than 5 s"
              runbook_url: docs/operations/runbook.md#weftregionwaitsslow

  - interval: 1m
    input_series:
      - series: 'weft_operations_pending{job="weft-eu", instance="a"}'
        values: 1000x9 1001x9 1000x9
    alert_rule_test:
      - {alertname: WeftRegionWaitsAccumulating, eval_time: 9m, exp_alerts: []}
      - {alertname: WeftRegionWaitsAccumulating, eval_time: 10m, exp_alerts: []}
      - alertname: WeftRegionWaitsAccumulating
        eval_time: 11m
        exp_alerts:
          - exp_labels: {severity: warning, job: weft-eu, instance: a}
            exp_annotations:
              summary: "a is near its limit of waits for other regions"
              runbook_url: docs/operations/runbook.md#weftregionwaitsaccumulating
      - {alertname: WeftRegionWaitsAccumulating, eval_time: 20m, exp_alerts: []}

  - interval: 1m
    input_series:
      - series: 'weft_findings{job="weft-eu", instance="a", code="strong_unavailable", level="critical"}'
        values: _x10 1x9 stale
      - series: 'weft_findings{job="weft-eu", instance="a", code="clock_skew", level="warning"}'
        values: 1x30
    alert_rule_test:
      - {alertname: WeftCriticalFinding, eval_time: 9m, exp_alerts: []}
      - {alertname: WeftCriticalFinding, eval_time: 11m, exp_alerts: []}
      - alertname: WeftCriticalFinding
        eval_time: 12m
        exp_alerts:
          - exp_labels: {severity: critical, job: weft-eu, code: strong_unavailable}
            exp_annotations:
              summary: "Peers of weft-eu report strong_unavailable"
              runbook_url: docs/operations/runbook.md#weftcriticalfinding
      - {alertname: WeftCriticalFinding, eval_time: 20m, exp_alerts: []}

  - interval: 1m
    input_series:
      - series: 'weft_broker_reconnects_total{job="weft-eu", instance="a"}'
        values: 0x4 1x14 2+1x4 6x20
    alert_rule_test:
      - {alertname: WeftBrokerUnstable, eval_time: 19m, exp_alerts: []}
      - alertname: WeftBrokerUnstable
        eval_time: 24m
        exp_alerts:
          - exp_labels: {severity: warning, job: weft-eu, instance: a}
            exp_annotations:
              summary: "a keeps reconnecting to its broker"
              runbook_url: docs/operations/runbook.md#weftbrokerunstable
      - {alertname: WeftBrokerUnstable, eval_time: 40m, exp_alerts: []}

  - interval: 1m
    input_series:
      - series: 'weft_findings{job="weft-eu", instance="a", code="replica_full", level="critical"}'
        values: _x10 1x9 stale
      - series: 'weft_findings{job="weft-eu", instance="a", code="clock_skew", level="warning"}'
        values: 1x30
    alert_rule_test:
      - {alertname: WeftReplicaFull, eval_time: 9m, exp_alerts: []}
      - {alertname: WeftReplicaFull, eval_time: 10m, exp_alerts: []}
      - alertname: WeftReplicaFull
        eval_time: 11m
        exp_alerts:
          - exp_labels: {severity: critical, job: weft-eu}
            exp_annotations:
              summary: "A replicated namespace of weft-eu is full and refuses writes"
              runbook_url: docs/operations/runbook.md#weftreplicafull
      - {alertname: WeftReplicaFull, eval_time: 20m, exp_alerts: []}

  - interval: 1m
    input_series:
      - series: 'weft_held_bytes{job="weft-eu", instance="a", namespace="carts"}'
        values: 80x9 81x9 80x9
      - series: 'weft_held_limit_bytes{job="weft-eu", instance="a", namespace="carts"}'
        values: 100x30
      - series: 'weft_held_bytes{job="weft-eu", instance="a", namespace="redis0"}'
        values: 99x30
      - series: 'weft_held_limit_bytes{job="weft-eu", instance="a", namespace="redis0"}'
        values: 100x30
    alert_rule_test:
      - {alertname: WeftReplicaNearlyFull, eval_time: 9m, exp_alerts: []}
      - {alertname: WeftReplicaNearlyFull, eval_time: 14m, exp_alerts: []}
      - alertname: WeftReplicaNearlyFull
        eval_time: 15m
        exp_alerts:
          - exp_labels: {severity: warning, job: weft-eu, namespace: carts}
            exp_annotations:
              summary: "carts in weft-eu is nearly full"
              runbook_url: docs/operations/runbook.md#weftreplicanearlyfull
      - {alertname: WeftReplicaNearlyFull, eval_time: 20m, exp_alerts: []}

  - interval: 1m
    input_series:
      - series: 'weft_findings{job="weft-eu", instance="a", code="redis_full", level="critical"}'
        values: _x10 1x9 stale
      - series: 'weft_findings{job="weft-eu", instance="a", code="clock_skew", level="warning"}'
        values: 1x30
    alert_rule_test:
      - {alertname: WeftRedisFull, eval_time: 9m, exp_alerts: []}
      - {alertname: WeftRedisFull, eval_time: 10m, exp_alerts: []}
      - alertname: WeftRedisFull
        eval_time: 11m
        exp_alerts:
          - exp_labels: {severity: critical, job: weft-eu}
            exp_annotations:
              summary: "The Redis databases of weft-eu are full and refuse writes"
              runbook_url: docs/operations/runbook.md#weftredisfull
      - {alertname: WeftRedisFull, eval_time: 20m, exp_alerts: []}

  - interval: 1m
    input_series:
      - series: 'weft_resp_used_bytes{job="weft-eu", instance="a"}'
        values: 80x9 81x20
      - series: 'weft_resp_max_bytes{job="weft-eu", instance="a"}'
        values: 100x30
      - series: 'weft_resp_used_bytes{job="weft-eu", instance="unlimited"}'
        values: 80x30
      - series: 'weft_resp_max_bytes{job="weft-eu", instance="unlimited"}'
        values: 0x30
      - series: 'weft_resp_evicted_keys_total{job="weft-eu", instance="a"}'
        values: 0x19 1x10
    alert_rule_test:
      - {alertname: WeftRedisNearlyFull, eval_time: 9m, exp_alerts: []}
      - {alertname: WeftRedisNearlyFull, eval_time: 14m, exp_alerts: []}
      - alertname: WeftRedisNearlyFull
        eval_time: 15m
        exp_alerts:
          - exp_labels: {severity: warning, job: weft-eu}
            exp_annotations:
              summary: "The Redis databases of weft-eu are nearly full"
              runbook_url: docs/operations/runbook.md#weftredisnearlyfull
      - {alertname: WeftRedisNearlyFull, eval_time: 20m, exp_alerts: []}

  - interval: 1m
    input_series:
      - series: 'weft_findings{job="weft-eu", instance="a", code="voter_missing", level="warning"}'
        values: _x10 1x9 stale
      - series: 'weft_findings{job="weft-eu", instance="a", code="clock_skew", level="warning"}'
        values: 1x30
    alert_rule_test:
      - {alertname: WeftStrongVoterMissing, eval_time: 9m, exp_alerts: []}
      - {alertname: WeftStrongVoterMissing, eval_time: 14m, exp_alerts: []}
      - alertname: WeftStrongVoterMissing
        eval_time: 15m
        exp_alerts:
          - exp_labels: {severity: warning, job: weft-eu}
            exp_annotations:
              summary: "The strong group of weft-eu is missing a voter"
              runbook_url: docs/operations/runbook.md#weftstrongvotermissing
      - {alertname: WeftStrongVoterMissing, eval_time: 20m, exp_alerts: []}

  # The member list drops a dead peer after an hour, while the horizon still excludes it.
  - interval: 1m
    input_series:
      - series: 'weft_findings{job="weft-eu", instance="a", code="member_down", level="warning"}'
        values: 1x119 stale
      - series: 'weft_members_by_state{job="weft-eu", instance="a", state="down"}'
        values: 1x59 0x70
      - series: 'weft_health{job="weft-eu", instance="a"}'
        values: 1x119 0x10
    alert_rule_test:
      - alertname: WeftMemberDown
        eval_time: 119m
        exp_alerts:
          - exp_labels: {severity: warning, job: weft-eu}
            exp_annotations:
              summary: "Members down in weft-eu: 1"
              runbook_url: docs/operations/runbook.md#weftmemberdown
      - {alertname: WeftMemberDown, eval_time: 120m, exp_alerts: []}

  # A forgotten member stays listed while another finding degrades health.
  - interval: 1m
    input_series:
      - series: 'weft_findings{job="weft-eu", instance="a", code="member_down", level="warning"}'
        values: 1x9 stale
      - series: 'weft_findings{job="weft-eu", instance="a", code="clock_skew", level="warning"}'
        values: 1x30
      - series: 'weft_members_by_state{job="weft-eu", instance="a", state="down"}'
        values: 1x30
      - series: 'weft_health{job="weft-eu", instance="a"}'
        values: 1x30
    alert_rule_test:
      - alertname: WeftMemberDown
        eval_time: 9m
        exp_alerts:
          - exp_labels: {severity: warning, job: weft-eu}
            exp_annotations:
              summary: "Members down in weft-eu: 1"
              runbook_url: docs/operations/runbook.md#weftmemberdown
      - {alertname: WeftMemberDown, eval_time: 10m, exp_alerts: []}

  # The only candidate stops, another agent reports the sink, and an operator retires it.
  - interval: 1m
    input_series:
      - series: 'weft_sink_active{job="weft-eu", instance="a", sink="cdn"}'
        values: 1x4 stale
      - series: 'weft_sink_active{job="weft-eu", instance="b", sink="cdn"}'
        values: _x5 0x14 stale
    alert_rule_test:
      - {alertname: WeftSinkInactive, eval_time: 4m, exp_alerts: []}
      - alertname: WeftSinkInactive
        eval_time: 15m
        exp_alerts:
          - exp_labels: {severity: warning, job: weft-eu, sink: cdn}
            exp_annotations:
              summary: "No agent in weft-eu delivers to the sink cdn"
              runbook_url: docs/operations/runbook.md#weftsinkinactive
      - {alertname: WeftSinkInactive, eval_time: 22m, exp_alerts: []}
