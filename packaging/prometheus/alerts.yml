# Prometheus alerting rules for Weft. docs/operations/runbook.md explains each alert.
#
# The rules expect one job per mesh, with a name that starts with "weft"; see prometheus.yml.
# Severities: critical needs action now, warning needs action soon, and info suggests tuning.
groups:
  - name: weft-peers
    rules:
      - alert: WeftTargetDown
        expr: up{job=~"weft.*"} == 0
        for: 2m
        labels:
          severity: critical
        annotations:
          summary: "Prometheus cannot scrape {{ $labels.instance }}"
          runbook_url: docs/operations/runbook.md#wefttargetdown

      - alert: WeftMeshStopped
        expr: weft_mesh_running == 0
        labels:
          severity: critical
        annotations:
          summary: "The mesh event loop of {{ $labels.instance }} has stopped"
          runbook_url: docs/operations/runbook.md#weftmeshstopped

      - alert: WeftNotReady
        expr: weft_ready == 0
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} is not ready"
          runbook_url: docs/operations/runbook.md#weftnotready

      - alert: WeftUnhealthy
        expr: weft_health == 2
        for: 2m
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }} is unhealthy"
          runbook_url: docs/operations/runbook.md#weftunhealthy

      - alert: WeftCriticalFinding
        expr: count by (job, code) (weft_findings{level="critical"})
        for: 2m
        labels:
          severity: critical
        annotations:
          summary: "Peers of {{ $labels.job }} report {{ $labels.code }}"
          runbook_url: docs/operations/runbook.md#weftcriticalfinding

      - alert: WeftDegraded
        expr: count by (job) (weft_health == 1)
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: "Degraded peers in {{ $labels.job }}: {{ $value }}"
          runbook_url: docs/operations/runbook.md#weftdegraded

      # The finding lasts as long as the horizon excludes the member.
      - alert: WeftMemberDown
        expr: max by (job) (weft_findings{code="member_down"}) > 0
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: "Members down in {{ $labels.job }}: {{ $value }}"
          runbook_url: docs/operations/runbook.md#weftmemberdown

      # A suspicion lasts only seconds, so this looks for one in more than a tenth of the scrapes.
      - alert: WeftMemberSuspect
        expr: max by (job) (avg_over_time(weft_members_by_state{state="suspect"}[10m])) > 0.1
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "Members of {{ $labels.job }} are repeatedly suspected"
          runbook_url: docs/operations/runbook.md#weftmembersuspect

      - alert: WeftMeshPartitioned
        expr: min by (job) (weft_members) < count by (job) (weft_members)
        for: 2m
        labels:
          severity: critical
        annotations:
          summary: "Running peers of {{ $labels.job }} do not all see each other"
          runbook_url: docs/operations/runbook.md#weftmeshpartitioned

  - name: weft-coherence
    rules:
      # Also fires for +Inf, which means that the peer has no horizon.
      - alert: WeftStalenessHigh
        expr: weft_horizon_lag_seconds > 30
        for: 2m
        labels:
          severity: critical
        annotations:
          summary: "The staleness bound of {{ $labels.instance }} exceeds 30 s"
          runbook_url: docs/operations/runbook.md#weftstalenesshigh

      - alert: WeftCoherenceViolation
        expr: increase(weft_cache_violations_total[1h]) > 0
        labels:
          severity: critical
        annotations:
          summary: "A value of {{ $labels.namespace }} on {{ $labels.instance }} differed from its source"
          runbook_url: docs/operations/runbook.md#weftcoherenceviolation

      - alert: WeftRecordsMissing
        expr: weft_records_missing > 0
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} cannot recover missing records"
          runbook_url: docs/operations/runbook.md#weftrecordsmissing

      - alert: WeftCachesFlushed
        expr: increase(weft_flushes_total{reason!="joined"}[10m]) > 0
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} flushed its caches ({{ $labels.reason }})"
          runbook_url: docs/operations/runbook.md#weftcachesflushed

      - alert: WeftCacheTooSmall
        expr: |
          rate(weft_cache_capacity_misses_total[30m])
            / (rate(weft_cache_hits_total[30m]) + rate(weft_cache_misses_total[30m])) >= 0.05
        for: 30m
        labels:
          severity: info
        annotations:
          summary: "{{ $labels.namespace }} on {{ $labels.instance }} reloads keys that it has just evicted"
          runbook_url: docs/operations/runbook.md#weftcachetoosmall

  - name: weft-delivery
    rules:
      - alert: WeftPublishQueueNearlyFull
        expr: weft_queue_records / weft_queue_limit_records > 0.8
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "The publish queue of {{ $labels.instance }} is nearly full"
          runbook_url: docs/operations/runbook.md#weftpublishqueuenearlyfull

      - alert: WeftReceiversLagging
        expr: weft_receivers_lagging > 0
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "Receivers are not keeping up with {{ $labels.instance }}"
          runbook_url: docs/operations/runbook.md#weftreceiverslagging

      - alert: WeftAcksTimingOut
        expr: |
          sum by (job) (rate(weft_acks_total{result="unconfirmed"}[5m]))
            / sum by (job) (rate(weft_acks_total{result=~"met|unconfirmed"}[5m])) > 0.05
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "Over 5% of acknowledged writes in {{ $labels.job }} time out"
          runbook_url: docs/operations/runbook.md#weftackstimingout

      - alert: WeftPacketsRejected
        expr: |
          increase(weft_packets_dropped_total{reason=~"bad_.*|past_version|future_version"}[10m]) > 0
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} rejects packets ({{ $labels.reason }})"
          runbook_url: docs/operations/runbook.md#weftpacketsrejected

      - alert: WeftKernelDrops
        expr: increase(weft_kernel_drops_total[10m]) > 0
        labels:
          severity: info
        annotations:
          summary: "The receive buffer of {{ $labels.instance }} overflows"
          runbook_url: docs/operations/runbook.md#weftkerneldrops

  - name: weft-brokers
    rules:
      - alert: WeftBrokerDisconnected
        expr: weft_broker_disconnected == 1
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }} is disconnected from its broker"
          runbook_url: docs/operations/runbook.md#weftbrokerdisconnected

      - alert: WeftBrokerUnstable
        expr: increase(weft_broker_reconnects_total[15m]) > 3
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} keeps reconnecting to its broker"
          runbook_url: docs/operations/runbook.md#weftbrokerunstable

      - alert: WeftSinkFailing
        expr: weft_sink_failing == 1
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} cannot deliver to the sink {{ $labels.sink }}"
          runbook_url: docs/operations/runbook.md#weftsinkfailing

      - alert: WeftSinkInactive
        expr: max by (job, sink) (weft_sink_active) == 0
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: "No agent in {{ $labels.job }} delivers to the sink {{ $labels.sink }}"
          runbook_url: docs/operations/runbook.md#weftsinkinactive

      - alert: WeftSinkLagging
        expr: weft_sink_lag_seconds > 60
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: "The sink {{ $labels.sink }} on {{ $labels.instance }} is over a minute behind"
          runbook_url: docs/operations/runbook.md#weftsinklagging

      - alert: WeftSinkKeysSetAside
        expr: max by (job, sink) (weft_sink_set_aside) > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "The sink {{ $labels.sink }} in {{ $labels.job }} cannot deliver some keys"
          runbook_url: docs/operations/runbook.md#weftsinkkeyssetaside

      - alert: WeftSinkGap
        expr: |
          increase(weft_sink_gaps_total[10m]) > 0
            or increase(weft_sink_refused_total[10m]) > 0
            or (weft_sink_incomplete == 1 and weft_sink_active == 1)
        labels:
          severity: warning
        annotations:
          summary: "The sink {{ $labels.sink }} on {{ $labels.instance }} could not forward a change"
          runbook_url: docs/operations/runbook.md#weftsinkgap

  - name: weft-replicas
    rules:
      - alert: WeftReplicaFull
        expr: count by (job) (weft_findings{code="replica_full"})
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "A replicated namespace of {{ $labels.job }} is full and refuses writes"
          runbook_url: docs/operations/runbook.md#weftreplicafull

      # Redis databases share another limit, and may evict keys at it.
      - alert: WeftReplicaNearlyFull
        expr: |
          max by (job, namespace)
            (weft_held_bytes{namespace!~"redis[0-9]+"} / weft_held_limit_bytes) > 0.8
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.namespace }} in {{ $labels.job }} is nearly full"
          runbook_url: docs/operations/runbook.md#weftreplicanearlyfull

  - name: weft-snapshots
    rules:
      - alert: WeftSnapshotFailing
        expr: increase(weft_snapshot_failures_total[5m]) > 0
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} cannot save {{ $labels.namespace }}"
          runbook_url: docs/operations/runbook.md#weftsnapshotfailing

      - alert: WeftSnapshotOld
        expr: weft_snapshot_age_seconds > 180
        labels:
          severity: warning
        annotations:
          summary: "The snapshot of {{ $labels.namespace }} on {{ $labels.instance }} is out of date"
          runbook_url: docs/operations/runbook.md#weftsnapshotold

  - name: weft-redis
    rules:
      - alert: WeftRedisNoLeader
        expr: weft_resp_has_leader == 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }} knows no Redis leader"
          runbook_url: docs/operations/runbook.md#weftredisnoleader

      - alert: WeftRedisSeveralLeaders
        expr: sum by (job) (weft_resp_is_leader) > 1
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.job }} has {{ $value }} Redis leaders"
          runbook_url: docs/operations/runbook.md#weftredisseveralleaders

      - alert: WeftRedisFull
        expr: count by (job) (weft_findings{code="redis_full"})
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "The Redis databases of {{ $labels.job }} are full and refuse writes"
          runbook_url: docs/operations/runbook.md#weftredisfull

      # A cache that evicts keys is meant to be full.
      - alert: WeftRedisNearlyFull
        expr: |
          max by (job) (weft_resp_used_bytes / (weft_resp_max_bytes > 0)) > 0.8
            unless sum by (job) (increase(weft_resp_evicted_keys_total[1d])) > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "The Redis databases of {{ $labels.job }} are nearly full"
          runbook_url: docs/operations/runbook.md#weftredisnearlyfull

      - alert: WeftRedisClientsRejected
        expr: increase(weft_resp_connections_rejected_total[5m]) > 0
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} refuses Redis clients"
          runbook_url: docs/operations/runbook.md#weftredisclientsrejected

  - name: weft-strong
    rules:
      - alert: WeftStrongNoLeader
        expr: weft_strong_has_leader == 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }} knows no leader of the strong group"
          runbook_url: docs/operations/runbook.md#weftstrongnoleader

      - alert: WeftStrongVoterMissing
        expr: count by (job) (weft_findings{code="voter_missing"})
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "The strong group of {{ $labels.job }} is missing a voter"
          runbook_url: docs/operations/runbook.md#weftstrongvotermissing

      - alert: WeftStrongVoterProblem
        expr: weft_strong_has_problem == 1
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "The voter {{ $labels.instance }} is not working"
          runbook_url: docs/operations/runbook.md#weftstrongvoterproblem

      - alert: WeftStrongNearlyFull
        expr: max by (job) (weft_strong_bytes / weft_strong_limit_bytes) > 0.8
        labels:
          severity: warning
        annotations:
          summary: "The strong group of {{ $labels.job }} is nearly full"
          runbook_url: docs/operations/runbook.md#weftstrongnearlyfull

  - name: weft-regions
    rules:
      - alert: WeftRegionDisconnected
        expr: max by (job, region) (weft_region_connections) == 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "No gateway of {{ $labels.job }} can reach {{ $labels.region }}"
          runbook_url: docs/operations/runbook.md#weftregiondisconnected

      - alert: WeftGatewayDisconnected
        expr: |
          weft_region_connections == 0
            and on (job, region) max by (job, region) (weft_region_connections) > 0
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "The gateway {{ $labels.instance }} cannot reach {{ $labels.region }}"
          runbook_url: docs/operations/runbook.md#weftgatewaydisconnected

      # Raise the threshold by any lag that the gateways allow for database replicas.
      - alert: WeftRegionLagging
        expr: max by (job, region) (weft_region_lag_seconds) > 5
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.job }} is more than 5 s behind {{ $labels.region }}"
          runbook_url: docs/operations/runbook.md#weftregionlagging

      - alert: WeftRegionWaitsFailing
        expr: |
          sum by (job) (rate(weft_operations_total{result="met"}[5m]))
            / sum by (job) (rate(weft_operations_total{result!="abandoned"}[5m])) < 0.95
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "Over 5% of the waits of {{ $labels.job }} for other regions fail"
          runbook_url: docs/operations/runbook.md#weftregionwaitsfailing

      - alert: WeftRegionWaitsSlow
        expr: |
          sum by (job) (rate(weft_operations_waited_seconds_total[5m]))
            / sum by (job) (rate(weft_operations_total{result="met"}[5m])) > 5
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "The waits of {{ $labels.job }} for other regions average more than 5 s"
          runbook_url: docs/operations/runbook.md#weftregionwaitsslow

      - alert: WeftRegionWaitsAccumulating
        expr: weft_operations_pending > 1000
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} is near its limit of waits for other regions"
          runbook_url: docs/operations/runbook.md#weftregionwaitsaccumulating
