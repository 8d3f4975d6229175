# Alerts for millrace. Load them with `rule_files:` in prometheus.yml. The nodes of one cluster are the
# targets of one job whose name begins with "millrace". Tested by alerts_test.yml (promtool test rules).
groups:
  - name: millrace
    rules:
      - alert: MillraceNodeDown
        expr: up{job=~"millrace.*"} == 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has not answered for a minute"
          description: "Each shard goes on while most of its own holders are up: see `millrace status`. Start the node again; its log says why it ended."

      - alert: MillraceClusterDown
        # Needs no live node. Service discovery may drop dead targets, so the last day's jobs count.
        expr: |
          count by (job) (last_over_time(up{job=~"millrace.*"}[1d]))
          unless on (job) up{job=~"millrace.*"} == 1
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: "No node of {{ $labels.job }} answers"
          description: "The cluster is down, or Prometheus cannot scrape it; its other alerts cannot fire. Start the nodes. If they run, check the network, and the token and CA of Prometheus."

      - alert: MillraceNoLeader
        # A stream whose holders are all down is known from the last day's samples. A secondary of a star
        # has mirrors and no followers. Only logs without a stream have the label `kind`.
        expr: |
          (sum by (job, origin, shard, stream, stream_shard) (millrace_shard_role{role="leader", kind=""})
            or 0 * count by (job, origin, shard, stream, stream_shard) (
              last_over_time(millrace_shard_role{role="leader", stream!=""}[1d])
              and on (job, origin, shard) millrace_shard_role{role="idle"} == 1))
          unless on (job, origin, shard) millrace_shard_role{role="leader"} == 1
          unless on (job, origin, shard) (millrace_shard_role{role="mirror"} == 1
            unless on (job, origin, shard) millrace_shard_role{role=~"follower|opening"} == 1)
        for: 15s
        labels: {severity: critical}
        annotations:
          summary: "Shard {{ with $labels.stream }}{{ . }}/{{ $labels.stream_shard }}{{ else }}{{ or $labels.kind $labels.shard }}{{ end }} of {{ $labels.job }} has no leader"
          description: "Appends to it fail. A majority of the nodes must be up and reach one another: see /healthz of each."

      - alert: MillraceStreamListHasNoLeader
        expr: sum by (job) (millrace_shard_role{role=~"leader|mirror", kind="catalog"}) == 0
        for: 15s
        labels: {severity: critical}
        annotations:
          summary: "The list of streams of {{ $labels.job }} has no leader"
          description: "Streams cannot be changed, and new clients may fail to open one. See `millrace status`."

      - alert: MillraceLogClosed
        expr: millrace_shard_role{role="failed"} == 1
        labels: {severity: critical}
        annotations:
          summary: "Shard {{ with $labels.stream }}{{ . }}/{{ $labels.stream_shard }}{{ else }}{{ or $labels.kind $labels.shard }}{{ end }} is closed on {{ $labels.instance }}"
          description: "The node met an error that it cannot repair. /healthz of the node says which, and what to do."

      - alert: MillraceFollowerLags
        expr: millrace_shard_behind_seconds > 30
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} is {{ $value | humanizeDuration }} behind in shard {{ with $labels.stream }}{{ . }}/{{ $labels.stream_shard }}{{ else }}{{ or $labels.kind $labels.shard }}{{ end }}"
          description: "Reads at this node return old records, and it cannot replace a node that fails. /healthz of the node says why."

      - alert: MillraceDiskFullSoon
        expr: |
          millrace_disk_free_bytes / millrace_disk_size_bytes < 0.1
          or
          (millrace_disk_free_bytes / millrace_disk_size_bytes < 0.5
            and predict_linear(millrace_disk_free_bytes[1h], 24 * 3600) < 0)
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The disk of {{ $labels.instance }} is nearly full, or will be within a day"
          description: "On a full disk appends are refused. Make room, use a larger disk, or use `millrace stream set` if old records may be deleted."

      - alert: MillraceDiskFull
        expr: max by (job, instance) (millrace_shard_disk_full) == 1
        labels: {severity: critical}
        annotations:
          summary: "The disk of {{ $labels.instance }} is full"
          description: "The node refuses appends, first those of the largest streams without a limit; `millrace status` names them. It goes on by itself once there is room."

      - alert: MillraceLogNearLimit
        expr: millrace_shard_record_bytes / millrace_shard_limit_bytes >= 0.8
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Shard {{ with $labels.stream }}{{ . }}/{{ $labels.stream_shard }}{{ else }}{{ or $labels.kind $labels.shard }}{{ end }} holds {{ $value | humanizePercentage }} of its limit"
          description: "At the limit it refuses appends. `millrace cursor list` shows whether its consumer reads."

      - alert: MillraceLogAtLimit
        expr: millrace_shard_record_bytes >= millrace_shard_limit_bytes
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "Shard {{ with $labels.stream }}{{ . }}/{{ $labels.stream_shard }}{{ else }}{{ or $labels.kind $labels.shard }}{{ end }} has reached its limit, and refuses appends"
          description: "Let its marked cursors read on, or raise log.retention_bytes."

      - alert: MillraceOpenFilesLow
        expr: millrace_open_files / millrace_open_files_limit > 0.8
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has {{ $value | humanizePercentage }} of its files open"
          description: "Without a free descriptor a log cannot begin its next segment. Raise LimitNOFILE (ulimit -n) and restart the node."

      - alert: MillraceDamage
        expr: millrace_shard_faulty_blocks > 0
        for: 10m
        labels: {severity: critical}
        annotations:
          summary: "{{ $value }} damaged blocks of shard {{ with $labels.stream }}{{ . }}/{{ $labels.stream_shard }}{{ else }}{{ or $labels.kind $labels.shard }}{{ end }} stay on {{ $labels.instance }}"
          description: "The node repairs damage from the other nodes, and could not. Start them all, then run `millrace scrub --repair`."

      - alert: MillraceDiskHangs
        expr: millrace_shard_disk_wait_seconds > 5
        for: 15s
        labels: {severity: critical}
        annotations:
          summary: "The disk of {{ $labels.instance }} has not finished an operation for {{ $value | humanizeDuration }}"
          description: "See the kernel's log (dmesg). If it does not recover, stop the node and replace the disk."

      - alert: MillraceCoreHangs
        expr: millrace_core_report_age_seconds > 10
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: "Core {{ $labels.core }} of {{ $labels.instance }} hangs"
          description: "It takes no appends and answers no reads. Restart the node."

      - alert: MillraceMirrorStopped
        expr: sum without (state) (millrace_mirror_state{state=~"replicating|removed"}) == 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} does not mirror shard {{ with $labels.stream }}{{ . }}/{{ $labels.stream_shard }}{{ else }}{{ or $labels.kind $labels.shard }}{{ end }}"
          description: "A forced promotion of this cluster may lose the newer records. /healthz of the node says why."

      - alert: MillraceSecondaryBehind
        # Needs only the primary's metrics: a secondary that is down reports nothing.
        expr: |
          max by (job, origin, shard, stream, stream_shard, kind, cluster) (millrace_star_feeds) == 0
          or min by (job, origin, shard, stream, stream_shard, kind, cluster) (millrace_feed_lag_seconds) > 60
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "Cluster {{ $labels.cluster }} does not keep up with shard {{ with $labels.stream }}{{ . }}/{{ $labels.stream_shard }}{{ else }}{{ or $labels.kind $labels.shard }}{{ end }} of {{ $labels.job }}"
          description: "It is down, cut off or full, or has a gap. `millrace star show` names the cause and the fix."

      - alert: MillracePrimaryRefuses
        expr: millrace_star_refuses_appends == 1
        for: 15s
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} leads shard {{ with $labels.stream }}{{ . }}/{{ $labels.stream_shard }}{{ else }}{{ or $labels.kind $labels.shard }}{{ end }} but refuses appends"
          description: "Its lease has expired, or a switch is stuck. See `millrace star show`."

      - alert: MillraceCertificateExpires
        expr: millrace_tls_certificate_expiry_seconds - time() < 30 * 86400
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "A certificate in {{ $labels.file }} of {{ $labels.instance }} expires within 30 days"
          description: "New connections will then fail. Replace the file; the node needs no restart."

      - alert: MillraceCertificateLastDay
        # After the expiry, the next rule fires if the certificate was in use.
        expr: (millrace_tls_certificate_expiry_seconds - time() < 86400) > -300
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "A certificate in {{ $labels.file }} of {{ $labels.instance }} expires within a day"
          description: "New connections will then fail. Replace the file; the node needs no restart."

      - alert: MillraceSecurityFileUnusable
        expr: millrace_security_problems > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "A certificate or the access file of {{ $labels.instance }} is unusable"
          description: "A certificate is not valid, or a changed file is not in force. /healthz of the node says which, and what to do."

      - alert: MillraceTokenExpires
        expr: min by (job, name) (millrace_token_expiry_seconds) - time() < 30 * 86400
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "A token of {{ $labels.name }} in {{ $labels.job }} expires within 30 days, or has expired"
          description: "Put a new token into its program's token file, then revoke the old one. `millrace status` prints the command."

      - alert: MillraceTokenLastDay
        # A token that was made for less than a day pages nobody.
        expr: |
          min by (job, name) (millrace_token_expiry_seconds) - time() < 86400
          and max_over_time((min by (job, name) (millrace_token_expiry_seconds) - time())[7d:1h]) > 86400
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "A token of {{ $labels.name }} in {{ $labels.job }} expires within a day, or has expired"
          description: "Put a new token into its program's token file, then revoke the old one. `millrace status` prints the command."

      - alert: MillraceForwardStopped
        expr: |
          sum without (entry) (millrace_forward_pending_records) > 0
          and ignoring (status) millrace_forward_status{status="replicating"} == 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "Task {{ $labels.task }} of {{ $labels.instance }} does not send its {{ $value }} pending records"
          description: "They wait in the log. `millrace forward list` says why, and how long retention keeps them."

      - alert: MillraceForwardLossNear
        expr: millrace_forward_loss_near == 1
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "Retention will soon remove records that task {{ $labels.task }} of {{ $labels.instance }} has not sent"
          description: "Bring the target back, or keep more (log.retention_bytes, log.retention_age_s)."

      - alert: MillraceForwardLoses
        expr: |
          increase(millrace_forward_lost_records_total{cause=~"trimmed|refused"}[1h]) > 0
          or increase(millrace_forward_conflicts_total[1h]) > 0
          or increase(millrace_bucket_left_out_records_total{reason=~"trimmed|no_time"}[1h]) > 0
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} has lost records that it should have forwarded"
          description: "They will never reach the target. `millrace forward list` names the cause."

      - alert: MillraceBucketClosed
        expr: millrace_bucket_closed == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "The bucket of {{ $labels.instance }} neither indexes nor forwards new records"
          description: "/healthz of the node says why."

      - alert: MillraceCursorLags
        # It had records to read 15 minutes ago, and has not got as far as the log was then. A stream that
        # has fewer records than then was created anew.
        expr: |
          max by (job, origin, shard, stream, stream_shard, name) (millrace_cursor_lag_records)
          > on (job, origin, shard, stream) group_left ()
          (max by (job, origin, shard, stream) (millrace_shard_committed_records)
            - max by (job, origin, shard, stream) (millrace_shard_committed_records offset 15m) >= 0)
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "Cursor {{ $labels.name }} of shard {{ with $labels.stream }}{{ . }}/{{ $labels.stream_shard }}{{ else }}{{ or $labels.kind $labels.shard }}{{ end }} is more than 15 minutes behind"
          description: "Its reader is down or too slow. `millrace cursor list` shows when it last moved."

      - alert: MillraceCursorMissedRecords
        expr: millrace_cursor_missed_records > 0
        labels: {severity: critical}
        annotations:
          summary: "Retention has removed {{ $value }} records that cursor {{ $labels.name }} of shard {{ with $labels.stream }}{{ . }}/{{ $labels.stream_shard }}{{ else }}{{ or $labels.kind $labels.shard }}{{ end }} had not read"
          description: "Its reader fails until you run `millrace cursor set`. Delete the cursor if it is unused."

      - alert: MillraceKafkaGroupLags
        # As MillraceCursorLags, but for all shards of a stream together. Those of `default` have no label.
        expr: |
          max by (job, stream, group) (millrace_kafka_group_lag_records)
          > on (job, stream) group_left ()
          label_replace(sum by (job, stream) (
            max by (job, shard, stream) (millrace_shard_committed_records{kind=""})
              - max by (job, shard, stream) (millrace_shard_committed_records offset 15m) >= 0
          ), "stream", "default", "stream", "")
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "Kafka group {{ $labels.group }} is more than 15 minutes behind in stream {{ $labels.stream }}"
          description: "Its consumers are down or too slow. `millrace status` shows how many it has."

      - alert: MillraceKafkaGroupMissedRecords
        expr: millrace_kafka_group_missed_records > 0
        labels: {severity: critical}
        annotations:
          summary: "Retention has removed {{ $value }} records of stream {{ $labels.stream }} that Kafka group {{ $labels.group }} had not read"
          description: "Its consumers may skip the kept records too. `millrace status` prints the fix."

      - alert: MillraceCopiesAtRisk
        expr: |
          max by (job, kind) (
            millrace_problems{kind=~"too_few_copies|no_copy_to_spare|rack_holds_too_much|move_stuck"}) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Some shards survive fewer failures than planned: {{ $labels.kind }}"
          description: "`millrace status` names the shards, and what to do."

      - alert: MillraceProblemLasts
        # Whatever fails /healthz, also kinds that no rule above names. A later release may add some.
        expr: millrace_problems{severity=~"unready|unhealthy"} > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has had the problem {{ $labels.kind }} for 15 minutes"
          description: "/healthz of the node says what is wrong, and what to do."
