# Alert rules for Prometheus, for the metrics in docs/monitoring.md. Adjust the thresholds to what your users notice.
#
# The labels `namespace` and `job` tell services apart. If yours need another one, such as `cluster`, add it everywhere:
#   sed -i 's/(namespace, job/(cluster, namespace, job/g' alerts.yaml
# Each rule links to its section of the runbook. Insert the address where your colleagues can read docs/runbook.md:
#   sed -i 's|https://example.com/outbox/runbook|ADDRESS|' alerts.yaml
groups:
  - name: outbox
    rules:
      - alert: OutboxLate
        expr: max by (namespace, job, tables, event, shard) (max_over_time(outbox_lag_seconds[1m])) > 60
        for: 2m
        labels: { severity: page }
        annotations:
          summary: "{{ $labels.job }}{{ with $labels.shard }}/{{ . }}{{ end }} ({{ $labels.tables }}): {{ $labels.event }}: due events have waited for {{ $value | humanizeDuration }}"
          runbook_url: https://example.com/outbox/runbook#late
      - alert: OutboxDeadLetters
        expr: max by (namespace, job, tables, event, class, shard) (outbox_dead_letters) > 0
        for: 1m
        labels: { severity: page }
        annotations:
          summary: "{{ $labels.job }}{{ with $labels.shard }}/{{ . }}{{ end }} ({{ $labels.tables }}): {{ $labels.event }}: {{ $value }} dead letters ({{ $labels.class }}) need a decision"
          runbook_url: https://example.com/outbox/runbook#dead-letters
      - alert: OutboxKeysBlocked
        expr: max by (namespace, job, tables, shard) (outbox_blocked_keys{cause="dead"}) > 0 and max by (namespace, job, tables, shard) (outbox_blocked_rows) > 0
        for: 5m
        labels: { severity: page }
        annotations:
          summary: "{{ $labels.job }}{{ with $labels.shard }}/{{ . }}{{ end }} ({{ $labels.tables }}): {{ $value }} ordering keys are blocked by dead letters"
          runbook_url: https://example.com/outbox/runbook#blocked-keys
      - alert: OutboxUnroutable
        expr: max by (namespace, job, tables, event, shard) (outbox_unroutable) > 0
        for: 15m
        labels: { severity: page }
        annotations:
          summary: "{{ $labels.job }}{{ with $labels.shard }}/{{ . }}{{ end }} ({{ $labels.tables }}): {{ $labels.event }}: no running relay can read {{ $value }} rows"
          runbook_url: https://example.com/outbox/runbook#unroutable-rows
      - alert: OutboxHandlerMissing
        expr: max by (namespace, job, tables, handler, shard) (outbox_handler_unroutable) > 0
        for: 10m
        labels: { severity: page }
        annotations:
          summary: "{{ $labels.job }}{{ with $labels.shard }}/{{ . }}{{ end }} ({{ $labels.tables }}): {{ $value }} events wait for {{ $labels.handler }}, which no running relay has for them"
          runbook_url: https://example.com/outbox/runbook#a-handler-is-missing
      - alert: OutboxScheduleBlocked
        expr: max by (namespace, job, tables, schedule, event, handler, shard) (outbox_schedule_blocking_row != 0)
        for: 5m
        labels: { severity: page }
        annotations:
          summary: '{{ $labels.job }}{{ with $labels.shard }}/{{ . }}{{ end }} ({{ $labels.tables }}): the schedule {{ $labels.schedule }} has stopped: row {{ printf "%.0f" $value }} waits for {{ with $labels.handler }}{{ . }}. Start it, or run `outbox retire {{ . }} --event {{ $labels.event }}`{{ else }}a handler{{ end }}'
          runbook_url: https://example.com/outbox/runbook#a-handler-is-missing
      - alert: OutboxHandlerLate
        expr: max by (namespace, job, tables, handler, shard) (max_over_time(outbox_handler_lag_seconds[1m])) > 900
        for: 5m
        labels: { severity: ticket }
        annotations:
          summary: "{{ $labels.job }}{{ with $labels.shard }}/{{ . }}{{ end }} ({{ $labels.tables }}): {{ $labels.handler }} is {{ $value | humanizeDuration }} behind"
          runbook_url: https://example.com/outbox/runbook#late
      - alert: OutboxHandlerLatency
        expr: histogram_quantile(0.9, sum by (namespace, job, handler, le, shard) (rate(outbox_handler_latency_seconds_bucket[15m]))) > 300
        for: 15m
        labels: { severity: ticket }
        annotations:
          summary: "{{ $labels.job }}{{ with $labels.shard }}/{{ . }}{{ end }}: {{ $labels.handler }} succeeds more than {{ $value | humanizeDuration }} late for one event in ten"
          runbook_url: https://example.com/outbox/runbook#late
      - alert: OutboxNoRelay
        expr: max by (namespace, job, tables, shard) (outbox_relays) == 0 and max by (namespace, job, tables, shard) (outbox_rows{state!="scheduled"}) > 0
        for: 2m
        labels: { severity: page }
        annotations:
          summary: "{{ $labels.job }}{{ with $labels.shard }}/{{ . }}{{ end }} ({{ $labels.tables }}): events wait and no relay is running"
          runbook_url: https://example.com/outbox/runbook#no-relay
      - alert: OutboxConsumerBehind
        expr: max by (namespace, job, subscription, shard) (outbox_consumer_behind) > 1000
        for: 10m
        labels: { severity: page }
        annotations:
          summary: "{{ $labels.job }}{{ with $labels.shard }}/{{ . }}{{ end }}: {{ $value }} messages wait in the broker for {{ $labels.subscription }}"
          runbook_url: https://example.com/outbox/runbook#consumer-behind
      - alert: OutboxEventsSkipped
        # The second half finds the messages that a process has skipped before its first scrape.
        expr: sum by (namespace, job, subscription, shard) (rate(outbox_consumer_messages_total{result="skipped"}[1h])) > 0 or max by (namespace, job, subscription, shard) (outbox_consumer_messages_total{result="skipped"} unless last_over_time(outbox_consumer_messages_total{result="skipped"}[1h] offset 1h)) > 0
        labels: { severity: ticket }
        annotations:
          summary: "{{ $labels.job }}{{ with $labels.shard }}/{{ . }}{{ end }}: {{ $labels.subscription }} skips events that it has no handler for"
          runbook_url: https://example.com/outbox/runbook#skipped-events
      - alert: OutboxUnwatched
        expr: time() - max by (namespace, job, tables, shard) (max_over_time(outbox_monitor_timestamp_seconds[1d])) > 120 or absent_over_time(outbox_monitor_timestamp_seconds[1d])
        for: 2m
        labels: { severity: page }
        annotations:
          summary: '{{ or $labels.job "all services" }}{{ with $labels.shard }}/{{ . }}{{ end }}{{ with $labels.tables }} ({{ . }}){{ end }}: the outbox monitor is not running or cannot reach the database'
          runbook_url: https://example.com/outbox/runbook#unwatched
      - alert: OutboxFailing
        expr: max by (namespace, job, tables, event, shard) (outbox_failing) > 0
        for: 2m
        labels: { severity: page }
        annotations:
          summary: "{{ $labels.job }}{{ with $labels.shard }}/{{ . }}{{ end }} ({{ $labels.tables }}): {{ $labels.event }}: {{ $value }} events have failed for ten minutes or longer"
          runbook_url: https://example.com/outbox/runbook#failing-events
      - alert: OutboxRetrying
        expr: max by (namespace, job, tables, event, shard) (outbox_rows{state="retrying"}) >= 100
        for: 5m
        labels: { severity: ticket }
        annotations:
          summary: "{{ $labels.job }}{{ with $labels.shard }}/{{ . }}{{ end }} ({{ $labels.tables }}): {{ $labels.event }}: {{ $value }} events are being retried; `outbox status` names the handler"
          runbook_url: https://example.com/outbox/runbook#failing-events
      - alert: OutboxHandlerFailing
        expr: sum by (namespace, job, event, handler, shard) (rate(outbox_handler_calls_total{outcome!="done"}[5m])) / sum by (namespace, job, event, handler, shard) (rate(outbox_handler_calls_total[5m])) > 0.2
        for: 10m
        labels: { severity: ticket }
        annotations:
          summary: "{{ $labels.job }}{{ with $labels.shard }}/{{ . }}{{ end }}: {{ $labels.handler }} fails in more than 20 % of its calls"
          runbook_url: https://example.com/outbox/runbook#failing-events
      - alert: OutboxLeasesLost
        expr: sum by (namespace, job, shard) (rate(outbox_leases_lost_total[10m])) > 0.1
        for: 10m
        labels: { severity: ticket }
        annotations:
          summary: "{{ $labels.job }}{{ with $labels.shard }}/{{ . }}{{ end }}: relays lose leases, so some events are handled twice"
          runbook_url: https://example.com/outbox/runbook#lost-leases
      - alert: OutboxExpiredLeases
        expr: max by (namespace, job, tables, event, shard) (outbox_rows{state="expired"}) > 0
        for: 10m
        labels: { severity: ticket }
        annotations:
          summary: "{{ $labels.job }}{{ with $labels.shard }}/{{ . }}{{ end }} ({{ $labels.tables }}): {{ $labels.event }}: no relay recovers the events of a dead relay"
          runbook_url: https://example.com/outbox/runbook#expired-leases
      - alert: OutboxStoreFailing
        expr: sum by (namespace, job, operation, shard) (rate(outbox_store_failures_total[5m])) > 0.1
        for: 5m
        labels: { severity: page }
        annotations:
          summary: "{{ $labels.job }}{{ with $labels.shard }}/{{ . }}{{ end }}: relays cannot {{ $labels.operation }}: database errors"
          runbook_url: https://example.com/outbox/runbook#the-database
      - alert: OutboxPausedForLong
        expr: max by (namespace, job, tables, shard) (outbox_pauses) > 0
        for: 6h
        labels: { severity: ticket }
        annotations:
          summary: "{{ $labels.job }}{{ with $labels.shard }}/{{ . }}{{ end }} ({{ $labels.tables }}): something has been paused for hours"
          runbook_url: https://example.com/outbox/runbook#paused
