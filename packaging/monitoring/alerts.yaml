# Alerts for Prometheus. docs/reference/metrics.md explains the metrics.
# All nodes of a cluster must have the same label `job`, and different clusters need different ones.
groups:
  - name: snakepit
    rules:
      # Does the cluster work?
      - alert: SnakepitUnavailable
        # A leader keeps its role when it loses the majority, so it counts only if it has one.
        # If all nodes are down, only their earlier metrics have the name of the cluster.
        expr: >-
          sum by (job) (snakepit_raft_leader * (snakepit_voters_spare >= bool 0)) == 0
          or (count by (job) (last_over_time(snakepit_build_info[1d])) unless on (job) snakepit_raft_leader)
          or (absent(snakepit_raft_leader) and absent_over_time(snakepit_build_info[1d]))
        for: 15s
        labels: {severity: critical}
        annotations:
          summary: '{{ or $labels.job "Snakepit" }} is unavailable: it has no leader that can commit writes'
          runbook: docs/operations/operating.md#the-cluster-does-not-respond

      # May another node fail?
      - alert: SnakepitNoSpareVoter
        expr: max by (job) (snakepit_voters_spare) < 1 and max by (job) (snakepit_voters) >= 3
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.job }} will lose quorum if one more node fails"
          runbook: docs/operations/operating.md#a-machine-died

      - alert: SnakepitNodeNotReady
        expr: snakepit_ready == 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} is running but not ready; `snakepit doctor` names the cause"
          runbook: docs/operations/operating.md#a-node-is-not-ready

      # Does a node lag, or a change hang?
      - alert: SnakepitNodeLags
        expr: >-
          deriv(max by (job, node) (snakepit_member_behind)[5m:30s]) > 0
          and max by (job, node) (snakepit_member_behind) > 1000
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "Node {{ $labels.node }} of {{ $labels.job }} is falling behind by {{ $value }} log entries per second"
          runbook: docs/operations/operating.md#a-node-lags

      - alert: SnakepitChangeHangs
        expr: max by (job) (snakepit_change_seconds) > 3600
        labels: {severity: warning}
        annotations:
          summary: "A membership change in {{ $labels.job }} has been pending for {{ $value | humanizeDuration }}"
          runbook: docs/operations/operating.md#the-cluster-needs-more-nodes-or-fewer

      # Is there a backup?
      - alert: SnakepitBackupMissing
        expr: >-
          time() - max by (job) (snakepit_backup_timestamp_seconds) > 26 * 3600
          unless on (job) (snakepit_archive_lag_seconds and snakepit_raft_leader == 1)
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }} has not been backed up in the last 26 hours"
          runbook: docs/operations/operating.md#back-up
      - alert: SnakepitKeyBackupMissing
        expr: min by (job) (snakepit_key_backup_lag_seconds) > 26 * 3600
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }} has a key that is {{ $value | humanizeDuration }} old and has no backup"
          runbook: docs/operations/operating.md#back-up
      - alert: SnakepitSecondBackupMissing
        expr: time() - max by (job) (snakepit_second_backup_timestamp_seconds) > 26 * 3600
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }} drops events, and has not been backed up outside its archive in the last 26 hours"
          runbook: docs/operations/operating.md#back-up
      - alert: SnakepitUploadsLate
        expr: max by (job) (snakepit_archive_lag_seconds) > 2 * max by (job) (snakepit_archive_interval_seconds)
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The oldest event of {{ $labels.job }} that is not uploaded is {{ $value | humanizeDuration }} old"
          runbook: docs/operations/operating.md#back-up
      - alert: SnakepitUploadsFailing
        expr: max by (job) (snakepit_archive_failing) == 1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "The uploads of {{ $labels.job }} keep failing; `snakepit cluster status` shows the cause"
          runbook: docs/operations/operating.md#back-up
      - alert: SnakepitDroppingFailing
        expr: max by (job, instance) (snakepit_dropping_failing) == 1
        for: 10m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} cannot drop events, or the archive lacks dropped ones; `snakepit doctor` shows the cause"
          runbook: docs/operations/operating.md#back-up

      # Will the disk fill up?
      - alert: SnakepitDiskFillsUp
        expr: predict_linear(snakepit_disk_free_bytes[6h], 24 * 3600) < 0
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "The disk on {{ $labels.instance }} is predicted to fill up within a day"
          runbook: docs/operations/operating.md#the-disk-is-full
      - alert: SnakepitDiskNearlyFull
        expr: snakepit_disk_free_bytes < 4 * 1024 ^ 3 or snakepit_disk_free_bytes < 4 * snakepit_disk_reserve_bytes
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "The disk on {{ $labels.instance }} has only {{ $value | humanize1024 }}B left"
          runbook: docs/operations/operating.md#the-disk-is-full

      # Will the cluster reach a limit?
      - alert: SnakepitLimitNear
        expr: max by (job, limit) (snakepit_limit_used_ratio >= ignoring (limit) group_left snakepit_limit_warn_ratio)
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }} uses {{ $value | humanizePercentage }} of its limit on {{ $labels.limit }}"
          runbook: docs/operations/operating.md#a-limit-is-near

      # Is the data right?
      - alert: SnakepitDataDiffers
        expr: snakepit_log_differs > 0 or snakepit_out_of_service > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} has diverged from its peers or detected corruption in its own data"
          runbook: docs/operations/operating.md#the-data-of-a-node-is-wrong
      - alert: SnakepitDataMissing
        expr: snakepit_missing_keys > 0 or snakepit_missing_segments > 0
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} is missing encryption keys or archive segments"
          runbook: docs/operations/operating.md#keys-or-segments-are-missing
      - alert: SnakepitDataLost
        expr: snakepit_lost_keys > 0 or snakepit_lost_segments > 0
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} is missing keys or segments that no reachable node in {{ $labels.job }} has"
          runbook: docs/operations/operating.md#keys-or-segments-are-missing
      - alert: SnakepitClockWrong
        expr: abs(snakepit_clock_offset_seconds) > 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The clock on {{ $labels.instance }} is off by {{ $value | humanizeDuration }}"
          runbook: docs/operations/operating.md#a-clock-is-wrong

      # Do requests and calls work?
      - alert: SnakepitRequestsFail
        expr: >-
          sum by (job) (rate(snakepit_requests_total{code=~"unavailable|deadline_exceeded|resource_exhausted|internal|unknown|data_loss"}[5m]))
          / sum by (job) (rate(snakepit_requests_total[5m])) > 0.01
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value | humanizePercentage }} of requests to {{ $labels.job }} are failing"
          runbook: docs/operations/operating.md#requests-or-calls-fail
      - alert: SnakepitCallsLost
        expr: >-
          sum by (job, pool) (rate(snakepit_call_total{result="lost"}[5m]))
          / sum by (job, pool) (rate(snakepit_call_total[5m])) > 0.01
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value | humanizePercentage }} of calls to pool {{ $labels.pool }} are being lost"
          runbook: docs/operations/operating.md#requests-or-calls-fail
      - alert: SnakepitToolsFail
        # A few exceptions in an idle pool are not enough. Waits would dilute the share of those that matter.
        expr: >-
          sum by (job, pool) (increase(snakepit_call_total{result="raised"}[15m]))
          / sum by (job, pool) (increase(snakepit_call_total{result!="suspended"}[15m])) > 0.1
          and sum by (job, pool) (increase(snakepit_call_total{result="raised"}[15m])) >= 5
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value | humanizePercentage }} of calls to pool {{ $labels.pool }} are raising exceptions"
          runbook: docs/operations/operating.md#tools-or-jobs-fail
      - alert: SnakepitJobsFail
        # Every node counts the jobs of the whole cluster.
        expr: >-
          max by (job, tool) (increase(snakepit_jobs_ended_total{outcome="failed"}[15m]))
          / max by (job, tool) (sum without (outcome) (increase(snakepit_jobs_ended_total{outcome!="cancelled"}[15m]))) > 0.1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value | humanizePercentage }} of jobs for tool {{ $labels.tool }} in {{ $labels.job }} are failing"
          runbook: docs/operations/operating.md#tools-or-jobs-fail
      - alert: SnakepitPoolWithoutWorkers
        # A pool that was removed or has the size 0 has no workers either, but none of them fails.
        expr: >-
          sum by (job, pool) (snakepit_worker_ready) == 0
          and sum by (job, pool) (increase(snakepit_worker_exits_total{reason=~"crashed|start_failed"}[30m])) > 0
        for: 10m
        labels: {severity: critical}
        annotations:
          summary: "Pool {{ $labels.pool }} of {{ $labels.job }} has no ready workers: they crash or fail to start"
          runbook: docs/operations/operating.md#requests-or-calls-fail
      - alert: SnakepitJobsStuck
        # Quick jobs can all begin and end between two samples.
        expr: >-
          max by (job, tool) (snakepit_jobs{state="ready"}) > 0
          unless max by (job, tool) (snakepit_jobs{state="running"}) > 0
          unless max by (job, tool) (increase(snakepit_jobs_ended_total{outcome!="cancelled"}[2m])) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} jobs for tool {{ $labels.tool }} in {{ $labels.job }} are ready, but none is running"
          runbook: docs/operations/operating.md#jobs-do-not-start

      - alert: SnakepitWorkflowsBlocked
        expr: max by (job) (snakepit_workflows_blocked) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} workflows in {{ $labels.job }} are blocked; roll back the release, or deploy a fix"
          runbook: docs/operations/operating.md#workflows-are-blocked

      # Do schedules run?
      - alert: SnakepitScheduleOverdue
        expr: max by (job, pool, schedule) (snakepit_schedule_overdue_seconds) > 600
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "Schedule {{ $labels.schedule }} of pool {{ $labels.pool }} in {{ $labels.job }} is {{ $value | humanizeDuration }} overdue"
          runbook: docs/operations/operating.md#a-schedule-is-overdue-or-has-failed
      - alert: SnakepitScheduleFailed
        # One failure is enough. It shows no increase if it precedes the first scrape of a new tool or a restarted node.
        expr: >-
          max by (job, pool, schedule, tool) (snakepit_schedule_overdue_seconds)
          and on (job, tool) (
            increase(snakepit_jobs_ended_total{outcome="failed"}[15m]) > 0
            or (snakepit_jobs_ended_total{outcome="failed"} > 0
              unless last_over_time(snakepit_jobs_ended_total{outcome="failed"}[1d] offset 15m))
            or (snakepit_jobs_ended_total{outcome="failed"} > 0
              and on (job, instance) time() - process_start_time_seconds < 15 * 60)
          )
        labels: {severity: warning}
        annotations:
          summary: "A job of tool {{ $labels.tool }}, which schedule {{ $labels.schedule }} of pool {{ $labels.pool }} runs, has failed in {{ $labels.job }}"
          runbook: docs/operations/operating.md#a-schedule-is-overdue-or-has-failed

      # Is the upgrade complete?
      - alert: SnakepitUpgradeIncomplete
        expr: count by (job) (count by (job, version) (snakepit_build_info)) > 1
        for: 1d
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }} has been running mixed releases for a day"
          runbook: docs/operations/operating.md#upgrade
