# promtool test rules alerts_test.yml
rule_files: [alerts.yml]
evaluation_interval: 15s
tests:
  - name: a healthy cluster is silent
    interval: 15s
    input_series:
      - {series: 'up{job="millrace", instance="a"}', values: '1x40'}
      - {series: 'millrace_shard_role{job="millrace", instance="a", origin="1", shard="0", role="leader"}', values: '1x40'}
      - {series: 'millrace_shard_role{job="millrace", instance="b", origin="1", shard="0", role="leader"}', values: '0x40'}
      - {series: 'millrace_shard_role{job="millrace", instance="b", origin="1", shard="0", role="failed"}', values: '0x40'}
      - {series: 'millrace_shard_behind_seconds{job="millrace", instance="b", origin="1", shard="0"}', values: '0x40'}
      - {series: 'millrace_disk_free_bytes{job="millrace", instance="a"}', values: '800e9-1e6x40'}
      - {series: 'millrace_disk_size_bytes{job="millrace", instance="a"}', values: '1000e9x40'}
      - {series: 'millrace_shard_disk_full{job="millrace", instance="a", origin="1", shard="0"}', values: '0x40'}
      - {series: 'millrace_open_files{job="millrace", instance="a"}', values: '300x40'}
      - {series: 'millrace_open_files_limit{job="millrace", instance="a"}', values: '1024x40'}
      - {series: 'millrace_shard_faulty_blocks{job="millrace", instance="a", origin="1", shard="0"}', values: '0x40'}
      - {series: 'millrace_shard_disk_wait_seconds{job="millrace", instance="a", origin="1", shard="0"}', values: '0x40'}
      - {series: 'millrace_core_report_age_seconds{job="millrace", instance="a", core="0"}', values: '0.1x40'}
    promql_expr_test:
      - {expr: 'count(ALERTS) or vector(0)', eval_time: 10m, exp_samples: [{labels: '{}', value: 0}]}

  - name: everything that can go wrong has its alert
    interval: 15s
    input_series:
      - {series: 'up{job="millrace", instance="a"}', values: '0x60'}
      - {series: 'up{job="millrace", instance="b"}', values: '1x60'}
      - {series: 'millrace_shard_role{job="millrace", instance="b", origin="1", shard="0", role="leader"}', values: '0x60'}
      - {series: 'millrace_shard_role{job="millrace", instance="b", origin="1", shard="1", role="failed"}', values: '1x60'}
      - {series: 'millrace_shard_behind_seconds{job="millrace", instance="b", origin="1", shard="0"}', values: '0+15x60'}
      - {series: 'millrace_disk_free_bytes{job="millrace", instance="b"}', values: '50e9x60'}
      - {series: 'millrace_disk_size_bytes{job="millrace", instance="b"}', values: '1000e9x60'}
      - {series: 'millrace_disk_free_bytes{job="millrace", instance="c"}', values: '400e9-100e6x60'}
      - {series: 'millrace_disk_size_bytes{job="millrace", instance="c"}', values: '1000e9x60'}
      - {series: 'millrace_shard_disk_full{job="millrace", instance="b", origin="1", shard="0"}', values: '1x60'}
      - {series: 'millrace_shard_record_bytes{job="millrace", instance="b", origin="1", shard="0"}', values: '100x60'}
      - {series: 'millrace_shard_limit_bytes{job="millrace", instance="b", origin="1", shard="0"}', values: '100x60'}
      - {series: 'millrace_open_files{job="millrace", instance="b"}', values: '900x60'}
      - {series: 'millrace_open_files_limit{job="millrace", instance="b"}', values: '1024x60'}
      - {series: 'millrace_shard_faulty_blocks{job="millrace", instance="b", origin="1", shard="0"}', values: '3x60'}
      - {series: 'millrace_shard_disk_wait_seconds{job="millrace", instance="b", origin="1", shard="0"}', values: '0+15x60'}
      - {series: 'millrace_core_report_age_seconds{job="millrace", instance="b", core="0"}', values: '0+15x60'}
    promql_expr_test:
      - expr: count by (alertname, instance) (ALERTS{alertstate="firing"})
        eval_time: 12m
        exp_samples:
          - {labels: '{alertname="MillraceNodeDown", instance="a"}', value: 1}
          - {labels: '{alertname="MillraceNoLeader"}', value: 1}
          - {labels: '{alertname="MillraceLogClosed", instance="b"}', value: 1}
          - {labels: '{alertname="MillraceFollowerLags", instance="b"}', value: 1}
          - {labels: '{alertname="MillraceDiskFullSoon", instance="b"}', value: 1}
          - {labels: '{alertname="MillraceDiskFullSoon", instance="c"}', value: 1}
          - {labels: '{alertname="MillraceDiskFull", instance="b"}', value: 1}
          - {labels: '{alertname="MillraceLogNearLimit", instance="b"}', value: 1}
          - {labels: '{alertname="MillraceLogAtLimit", instance="b"}', value: 1}
          - {labels: '{alertname="MillraceOpenFilesLow", instance="b"}', value: 1}
          - {labels: '{alertname="MillraceDamage", instance="b"}', value: 1}
          - {labels: '{alertname="MillraceDiskHangs", instance="b"}', value: 1}
          - {labels: '{alertname="MillraceCoreHangs", instance="b"}', value: 1}

  - name: a restart of a node, a new election and a damaged block that is repaired wake nobody
    interval: 15s
    input_series:
      - {series: 'up{job="millrace", instance="a"}', values: '1 1 0 0 1x40'}
      - {series: 'millrace_shard_role{job="millrace", instance="b", origin="1", shard="0", role="leader"}', values: '0 1x40'}
      - {series: 'millrace_shard_faulty_blocks{job="millrace", instance="b", origin="1", shard="0"}', values: '0 3 3 3 0x40'}
    promql_expr_test:
      - {expr: 'count(ALERTS{alertstate="firing"}) or vector(0)', eval_time: 30s, exp_samples: [{labels: '{}', value: 0}]}
      - {expr: 'count(ALERTS{alertstate="firing"}) or vector(0)', eval_time: 1m, exp_samples: [{labels: '{}', value: 0}]}
      - {expr: 'count(ALERTS) or vector(0)', eval_time: 5m, exp_samples: [{labels: '{}', value: 0}]}

  - name: the primary reports a secondary without a feed, and one that lags
    interval: 15s
    input_series:
      - {series: 'millrace_star_feeds{job="millrace", instance="a", origin="1", shard="0", cluster="2"}', values: '0x20'}
      - {series: 'millrace_star_feeds{job="millrace", instance="a", origin="1", shard="0", cluster="3"}', values: '1x20'}
      - {series: 'millrace_star_feeds{job="millrace", instance="a", origin="1", shard="0", cluster="4"}', values: '1x20'}
      - {series: 'millrace_feed_lag_seconds{job="millrace", instance="a", origin="1", shard="0", cluster="3", peer="1"}', values: '0+15x20'}
      - {series: 'millrace_feed_lag_seconds{job="millrace", instance="a", origin="1", shard="0", cluster="4", peer="1"}', values: '0.1x20'}
    promql_expr_test:
      - expr: count by (alertname, cluster) (ALERTS{alertstate="firing"})
        eval_time: 4m
        exp_samples:
          - {labels: '{alertname="MillraceSecondaryBehind", cluster="2"}', value: 1}
          - {labels: '{alertname="MillraceSecondaryBehind", cluster="3"}', value: 1}

  - name: a secondary needs no leader, but its mirrors must replicate
    interval: 15s
    input_series:
      - {series: 'millrace_shard_role{job="millrace-2", instance="a", origin="1", shard="0", role="leader"}', values: '0x20'}
      - {series: 'millrace_shard_role{job="millrace-2", instance="a", origin="1", shard="0", role="mirror"}', values: '1x20'}
      - {series: 'millrace_mirror_state{job="millrace-2", instance="a", origin="1", shard="0", state="replicating"}', values: '1x20'}
      - {series: 'millrace_mirror_state{job="millrace-2", instance="b", origin="1", shard="0", state="replicating"}', values: '0x20'}
      - {series: 'millrace_mirror_state{job="millrace-3", instance="c", origin="1", shard="0", state="replicating"}', values: '0x20'}
      - {series: 'millrace_mirror_state{job="millrace-3", instance="c", origin="1", shard="0", state="removed"}', values: '1x20'}
      - {series: 'millrace_star_refuses_appends{job="millrace", instance="d", origin="1", shard="0"}', values: '1x20'}
    promql_expr_test:
      - expr: count by (alertname, instance) (ALERTS{alertstate="firing"})
        eval_time: 3m
        exp_samples:
          - {labels: '{alertname="MillraceMirrorStopped", instance="b"}', value: 1}
          - {labels: '{alertname="MillracePrimaryRefuses", instance="d"}', value: 1}

  - name: an unusable file and a certificate with 29 days left alert, one with 31 does not
    interval: 1m
    input_series:
      - {series: 'millrace_tls_certificate_expiry_seconds{job="millrace", instance="a", file="tls.cert_file"}', values: '2505600x10'}
      - {series: 'millrace_tls_certificate_expiry_seconds{job="millrace", instance="b", file="tls.cert_file"}', values: '2678400x10'}
      - {series: 'millrace_security_problems{job="millrace", instance="b"}', values: '0x10'}
      - {series: 'millrace_security_problems{job="millrace", instance="c"}', values: '1x10'}
    promql_expr_test:
      - expr: count by (alertname, instance) (ALERTS{alertstate="firing"})
        eval_time: 8m
        exp_samples:
          - {labels: '{alertname="MillraceCertificateExpires", instance="a"}', value: 1}
          - {labels: '{alertname="MillraceSecurityFileUnusable", instance="c"}', value: 1}

  - name: forwarding alerts for a stopped task, a near loss and a loss, but not for an overflow
    interval: 1m
    input_series:
      - {series: 'millrace_forward_pending_records{job="millrace", instance="a", task="t", entry="e"}', values: '5x20'}
      - {series: 'millrace_forward_status{job="millrace", instance="a", task="t", status="replicating"}', values: '1x20'}
      - {series: 'millrace_forward_lost_records_total{job="millrace", instance="a", task="t", cause="overflow"}', values: '0+9x20'}
      - {series: 'millrace_forward_lost_records_total{job="millrace", instance="a", task="t", cause="trimmed"}', values: '7x20'}
      - {series: 'millrace_forward_loss_near{job="millrace", instance="a", task="t"}', values: '0x20'}
      - {series: 'millrace_forward_pending_records{job="millrace", instance="b", task="t", entry="e"}', values: '5x20'}
      - {series: 'millrace_forward_status{job="millrace", instance="b", task="t", status="replicating"}', values: '0x20'}
      - {series: 'millrace_forward_lost_records_total{job="millrace", instance="b", task="t", cause="trimmed"}', values: '0x9 163x10'}
      - {series: 'millrace_forward_loss_near{job="millrace", instance="b", task="t"}', values: '1x20'}
      - {series: 'millrace_bucket_closed{job="millrace", instance="c"}', values: '1x20'}
    promql_expr_test:
      - expr: count by (alertname, instance) (ALERTS{alertstate="firing"})
        eval_time: 18m
        exp_samples:
          - {labels: '{alertname="MillraceForwardStopped", instance="b"}', value: 1}
          - {labels: '{alertname="MillraceForwardLossNear", instance="b"}', value: 1}
          - {labels: '{alertname="MillraceForwardLoses", instance="b"}', value: 1}
          - {labels: '{alertname="MillraceBucketClosed", instance="c"}', value: 1}

  - name: a cursor alerts when it stands still or is trimmed, but not for a steady small lag
    interval: 1m
    input_series:
      - {series: 'millrace_shard_committed_records{job="millrace", instance="a", origin="1", shard="0"}', values: '0+100x30'}
      - {series: 'millrace_cursor_lag_records{job="millrace", instance="a", origin="1", shard="0", name="steady"}', values: '50x30'}
      - {series: 'millrace_cursor_lag_records{job="millrace", instance="a", origin="1", shard="0", name="stuck"}', values: '0+100x30'}
      - {series: 'millrace_cursor_missed_records{job="millrace", instance="a", origin="1", shard="0", name="steady"}', values: '0x30'}
      - {series: 'millrace_cursor_missed_records{job="millrace", instance="a", origin="1", shard="0", name="stuck"}', values: '0x9 7x20'}
    promql_expr_test:
      - expr: count by (alertname, name) (ALERTS{alertstate="firing", name!=""})
        eval_time: 20m
        exp_samples:
          - {labels: '{alertname="MillraceCursorLags", name="stuck"}', value: 1}
          - {labels: '{alertname="MillraceCursorMissedRecords", name="stuck"}', value: 1}

  - name: a Kafka group alerts as a cursor does
    interval: 1m
    input_series:
      - {series: 'millrace_shard_committed_records{job="millrace", instance="a", shard="0"}', values: '0+100x30'}
      - {series: 'millrace_shard_committed_records{job="millrace", instance="a", shard="3", stream="orders"}', values: '0+100x30'}
      - {series: 'millrace_kafka_group_lag_records{job="millrace", instance="a", stream="orders", group="steady"}', values: '50x30'}
      - {series: 'millrace_kafka_group_lag_records{job="millrace", instance="a", stream="orders", group="stuck"}', values: '0+100x30'}
      - {series: 'millrace_kafka_group_lag_records{job="millrace", instance="a", stream="default", group="stuck"}', values: '0+100x30'}
      - {series: 'millrace_kafka_group_missed_records{job="millrace", instance="a", stream="orders", group="steady"}', values: '0x30'}
      - {series: 'millrace_kafka_group_missed_records{job="millrace", instance="a", stream="orders", group="stuck"}', values: '0x9 7x20'}
    promql_expr_test:
      - expr: count by (alertname, group) (ALERTS{alertstate="firing", group!=""})
        eval_time: 20m
        exp_samples:
          - {labels: '{alertname="MillraceKafkaGroupLags", group="stuck"}', value: 2}
          - {labels: '{alertname="MillraceKafkaGroupMissedRecords", group="stuck"}', value: 1}

  - name: a problem alerts if it lasts and fails the health check
    interval: 1m
    input_series:
      - {series: 'millrace_problems{job="millrace", instance="a", kind="diverged", severity="unhealthy"}', values: '1x20'}
      - {series: 'millrace_problems{job="millrace", instance="a", kind="log_recovering", severity="unready"}', values: '1x5 0x14'}
      - {series: 'millrace_problems{job="millrace", instance="a", kind="task_waits", severity="elsewhere"}', values: '1x20'}
    promql_expr_test:
      - expr: count by (alertname, kind) (ALERTS{alertstate="firing", kind!=""})
        eval_time: 18m
        exp_samples:
          - {labels: '{alertname="MillraceProblemLasts", kind="diverged"}', value: 1}

  - name: missing copies alert once for the cluster, and not during a restart
    interval: 1m
    input_series:
      - {series: 'millrace_problems{job="millrace", instance="a", kind="too_few_copies", severity="elsewhere"}', values: '1x9'}
      - {series: 'millrace_problems{job="millrace", instance="b", kind="too_few_copies", severity="elsewhere"}', values: '1x9'}
      - {series: 'millrace_problems{job="millrace", instance="a", kind="no_copy_to_spare", severity="elsewhere"}', values: '0x6 1x2'}
    promql_expr_test:
      - expr: count by (alertname, kind) (ALERTS{alertstate="firing", kind!=""})
        eval_time: 8m
        exp_samples:
          - {labels: '{alertname="MillraceCopiesAtRisk", kind="too_few_copies"}', value: 1}

  - name: alerts name streams, also one whose holders are all down, and no free log
    interval: 15s
    input_series:
      - {series: 'millrace_shard_role{job="millrace", origin="1", instance="a", shard="14", stream="orders", stream_shard="1", role="leader"}', values: '1x4 stale'}
      - {series: 'millrace_shard_role{job="millrace", origin="1", instance="b", shard="14", kind="pool", role="idle"}', values: '1x40'}
      - {series: 'millrace_shard_role{job="millrace", origin="1", instance="b", shard="15", kind="pool", role="follower"}', values: '1x40'}
      - {series: 'millrace_shard_role{job="millrace", origin="1", instance="b", shard="16", stream="mail", stream_shard="0", role="leader"}', values: '1x40'}
    alert_rule_test:
      - alertname: MillraceNoLeader
        eval_time: 5m
        exp_alerts:
          - exp_labels: {severity: critical, job: millrace, origin: "1", shard: "14", stream: orders, stream_shard: "1"}
            exp_annotations:
              summary: "Shard orders/1 of millrace has no leader"
              description: "Appends to it fail. A majority of the nodes must be up and reach one another: see /healthz of each."

  - name: a stream that was created anew does not lag
    interval: 1m
    input_series:
      - {series: 'millrace_shard_committed_records{job="millrace", origin="1", shard="14", stream="orders", stream_shard="1"}', values: '500x20 3x10'}
      - {series: 'millrace_cursor_lag_records{job="millrace", origin="1", shard="14", stream="orders", stream_shard="1", name="billing"}', values: '0x30'}
    promql_expr_test:
      - {expr: 'count(ALERTS) or vector(0)', eval_time: 28m, exp_samples: [{labels: '{}', value: 0}]}

  - name: a cluster without a live node pages, also if its targets vanish
    interval: 15s
    input_series:
      - {series: 'up{job="millrace-dead", instance="a"}', values: '1 0x40'}
      - {series: 'up{job="millrace-dead", instance="b"}', values: '1 0x40'}
      - {series: 'up{job="millrace-gone", instance="c"}', values: '1 stale'}
      - {series: 'up{job="millrace-live", instance="d"}', values: '0x40'}
      - {series: 'up{job="millrace-live", instance="e"}', values: '1x40'}
      - {series: 'up{job="other", instance="f"}', values: '0x40'}
    promql_expr_test:
      - expr: count by (alertname, job) (ALERTS{alertstate="firing", severity="critical"})
        eval_time: 10m
        exp_samples:
          - {labels: '{alertname="MillraceClusterDown", job="millrace-dead"}', value: 1}
          - {labels: '{alertname="MillraceClusterDown", job="millrace-gone"}', value: 1}

  - name: an expiry warns for 30 days, and pages on the last day unless the token was brief
    interval: 1m
    input_series:
      - {series: 'millrace_token_expiry_seconds{job="millrace", instance="a", name="31d"}', values: '2678400x10'}
      - {series: 'millrace_token_expiry_seconds{job="millrace", instance="a", name="29d"}', values: '2505600x10'}
      - {series: 'millrace_token_expiry_seconds{job="millrace", instance="b", name="29d"}', values: '2505600x10'}
      - {series: 'millrace_token_expiry_seconds{job="millrace", instance="a", name="1d1m"}', values: '86460x10'}
      - {series: 'millrace_token_expiry_seconds{job="millrace", instance="a", name="1h"}', values: '3600x10'}
      - {series: 'millrace_tls_certificate_expiry_seconds{job="millrace", instance="a", file="tls.cert_file"}', values: '3600x10'}
    promql_expr_test:
      - expr: count by (alertname, name) (ALERTS{alertstate="firing"})
        eval_time: 8m
        exp_samples:
          - {labels: '{alertname="MillraceTokenExpires", name="29d"}', value: 1}
          - {labels: '{alertname="MillraceTokenExpires", name="1d1m"}', value: 1}
          - {labels: '{alertname="MillraceTokenExpires", name="1h"}', value: 1}
          - {labels: '{alertname="MillraceTokenLastDay", name="1d1m"}', value: 1}
          - {labels: '{alertname="MillraceCertificateExpires"}', value: 1}
          - {labels: '{alertname="MillraceCertificateLastDay"}', value: 1}
