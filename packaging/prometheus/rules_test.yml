# Unit tests of the alert rules: `promtool test rules rules_test.yml`.
rule_files: [rules.yml]
evaluation_interval: 15s

tests:
  - name: a healthy cluster raises no alert, whatever its followers report
    interval: 15s
    input_series:
      - {series: 'up{job="seriatim", instance="a"}', values: 1x80}
      - {series: 'up{job="seriatim", instance="b"}', values: 1x80}
      - {series: 'seriatim_leads{job="seriatim", instance="a"}', values: 1x80}
      - {series: 'seriatim_leads{job="seriatim", instance="b"}', values: 0x80}
      - {series: 'seriatim_voters{job="seriatim", instance="a"}', values: 3x80}
      - {series: 'seriatim_voters{job="seriatim", instance="b"}', values: 3x80}
      - {series: 'seriatim_voters_heard{job="seriatim", instance="a"}', values: 3x80}
      - {series: 'seriatim_voters_heard{job="seriatim", instance="b"}', values: 2x80}
      - {series: 'seriatim_alarm{job="seriatim", instance="a", name="disk_full"}', values: 0x80}
      - {series: 'seriatim_start_time_seconds{job="seriatim", instance="a"}', values: 1000x80}
      - {series: 'seriatim_committed_transactions_total{job="seriatim", instance="a"}', values: 0+1000x80}
      - {series: 'seriatim_refused_commits_total{job="seriatim", instance="a", reason="conflict"}', values: 0+400x80}
      - {series: 'seriatim_invalid_transactions{job="seriatim", instance="a"}', values: 5000x80}
    promql_expr_test:
      - {expr: ALERTS, eval_time: 20m, exp_samples: []}

  - name: only the leader reports an unreachable member
    interval: 15s
    input_series:
      - {series: 'up{job="seriatim", instance="a"}', values: 1x20}
      - {series: 'up{job="seriatim", instance="b"}', values: 1 1 0x20}
      - {series: 'seriatim_leads{job="seriatim", instance="a"}', values: 1x20}
      - {series: 'seriatim_voters{job="seriatim", instance="a"}', values: 3x20}
      - {series: 'seriatim_voters_heard{job="seriatim", instance="a"}', values: 3 3 2x20}
    promql_expr_test:
      - expr: count by (alertname, instance) (ALERTS{alertstate="firing"})
        eval_time: 4m
        exp_samples: [{labels: '{alertname="SeriatimMemberNotHeard", instance="a"}', value: 1}]

  - name: two of three members are down, and there is no leader
    interval: 15s
    input_series:
      - {series: 'up{job="seriatim", instance="a"}', values: 1 1 0x20}
      - {series: 'up{job="seriatim", instance="b"}', values: 1x20}
      - {series: 'seriatim_leads{job="seriatim", instance="a"}', values: 1 1 stale}
      - {series: 'seriatim_leads{job="seriatim", instance="b"}', values: 0x20}
    alert_rule_test:
      # An election takes a second and must not page an operator.
      - {alertname: SeriatimNoLeader, eval_time: 30s, exp_alerts: []}
    promql_expr_test:
      - expr: count by (alertname, severity) (ALERTS{alertstate="firing"})
        eval_time: 4m
        exp_samples:
          - {labels: '{alertname="SeriatimDown", severity="critical"}', value: 1}
          - {labels: '{alertname="SeriatimNoLeader", severity="critical"}', value: 1}

  - name: a standalone server is down while another of its job is healthy
    interval: 15s
    input_series:
      - {series: 'up{job="seriatim", instance="a"}', values: 0x20}
      - {series: 'up{job="seriatim", instance="b"}', values: 1x20}
      - {series: 'up{job="another", instance="c"}', values: 0x20}
      - {series: 'seriatim_leads{job="seriatim", instance="b"}', values: 1x20}
      - {series: 'seriatim_voters{job="seriatim", instance="b"}', values: 0x20}
    promql_expr_test:
      - expr: count by (alertname, instance) (ALERTS{alertstate="firing"})
        eval_time: 4m
        exp_samples: [{labels: '{alertname="SeriatimDown", instance="a"}', value: 1}]

  - name: a disk fills up and is freed again
    interval: 15s
    input_series:
      - {series: 'seriatim_alarm{job="seriatim", instance="a", name="disk_full"}', values: 0 0 1x8 0x20}
    promql_expr_test:
      - expr: ALERTS{alertname="SeriatimDiskFull", alertstate="firing"}
        eval_time: 1m
        exp_samples:
          - labels: >-
              ALERTS{alertname="SeriatimDiskFull", alertstate="firing", severity="critical", job="seriatim", instance="a",
              name="disk_full"}
            value: 1
      - {expr: ALERTS, eval_time: 4m, exp_samples: []}

  - name: a disk that fails to make segments
    interval: 15s
    input_series:
      - {series: 'seriatim_alarm{instance="a", name="disk_failing"}', values: 0 1x8}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 1m
        exp_samples: [{labels: '{alertname="SeriatimDiskFailing"}', value: 1}]

  - name: a long invalid list for Tephra's clients
    interval: 15s
    input_series:
      - {series: 'seriatim_alarm{instance="a", name="tephra_invalid_list"}', values: 0 1x8}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 1m
        exp_samples: [{labels: '{alertname="SeriatimTephraInvalidList"}', value: 1}]

  - name: a disk that hangs, a leader that waits for it, and a disk that stalls once
    interval: 15s
    input_series:
      - {series: 'seriatim_alarm{instance="a", name="disk_stalled"}', values: 0 1x8 0x20}
      - {series: 'seriatim_alarm{instance="b", name="replication_stalled"}', values: 0 1x8 0x20}
      - {series: 'seriatim_alarm{instance="c", name="disk_stalled"}', values: 0 1 0x28}
    promql_expr_test:
      - expr: count by (alertname, instance) (count_over_time(ALERTS{alertstate="firing"}[5m]))
        eval_time: 4m
        exp_samples:
          - {labels: '{alertname="SeriatimDiskStalled", instance="a"}', value: 1}
          - {labels: '{alertname="SeriatimReplicationStalled", instance="b"}', value: 1}
      - {expr: ALERTS, eval_time: 4m, exp_samples: []}

  - name: syncs of 30 ms for ten minutes, and a latency spike of one minute
    interval: 15s
    input_series:
      # One has 100 syncs in 15 s, 2 of them over 24.6 ms; on the other, half of the syncs are slow for a minute.
      - {series: 'seriatim_group_sync_seconds_bucket{instance="slow", le="0.024576"}', values: 0+98x40}
      - {series: 'seriatim_group_sync_seconds_bucket{instance="slow", le="0.032768"}', values: 0+100x40}
      - {series: 'seriatim_group_sync_seconds_bucket{instance="slow", le="+Inf"}', values: 0+100x40}
      - {series: 'seriatim_group_sync_seconds_bucket{instance="well", le="0.024576"}', values: 0+100x12 1250+50x3 1500+100x23}
      - {series: 'seriatim_group_sync_seconds_bucket{instance="well", le="0.032768"}', values: 0+100x40}
      - {series: 'seriatim_group_sync_seconds_bucket{instance="well", le="+Inf"}', values: 0+100x40}
    promql_expr_test:
      - expr: count by (alertname, instance, alertstate) (ALERTS)
        eval_time: 4m
        exp_samples:
          - {labels: '{alertname="SeriatimSlowSync", instance="slow", alertstate="pending"}', value: 1}
          - {labels: '{alertname="SeriatimSlowSync", instance="well", alertstate="pending"}', value: 1}
      - expr: count by (alertname, instance) (ALERTS{alertstate="firing"})
        eval_time: 8m30s
        exp_samples: [{labels: '{alertname="SeriatimSlowSync", instance="slow"}', value: 1}]

  - name: four commits of ten are refused for a conflict
    interval: 15s
    input_series:
      - {series: 'seriatim_committed_transactions_total{job="seriatim", instance="a"}', values: 0+600x80}
      - {series: 'seriatim_refused_commits_total{job="seriatim", instance="a", reason="conflict"}', values: 0+400x80}
      - {series: 'seriatim_refused_commits_total{job="seriatim", instance="a", reason="expired"}', values: 0+9000x80}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 15m
        exp_samples: [{labels: '{alertname="SeriatimManyConflicts"}', value: 1}]

  - name: an old transaction is reported once, with its age
    interval: 15s
    input_series:
      - {series: 'seriatim_leads{job="seriatim", instance="a"}', values: 1x40}
      - {series: 'seriatim_leads{job="seriatim", instance="b"}', values: 0x40}
      - {series: 'seriatim_oldest_transaction_seconds{job="seriatim", instance="a"}', values: 7200x40}
      - {series: 'seriatim_oldest_transaction_seconds{job="seriatim", instance="b"}', values: 7200x40}
      - {series: 'seriatim_alarm{job="seriatim", instance="a", name="old_transaction"}', values: 1x40}
      - {series: 'seriatim_alarm{job="seriatim", instance="b", name="old_transaction"}', values: 1x40}
    alert_rule_test:
      - alertname: SeriatimOldTransaction
        eval_time: 6m
        exp_alerts:
          - exp_labels: {severity: warning, job: seriatim, instance: a}
            exp_annotations:
              summary: A transaction at a has been open for 2h 0m 0s
              description: >-
                Stores keep old versions for it, and it blocks the pruning of invalid transactions. `seriatim tx ls` lists
                the oldest first, with their labels. If it is abandoned, end it with `seriatim tx invalidate TX --yes`.

  - name: invalid transactions that grow for more than an hour, and some that come and go
    interval: 1m
    input_series:
      - {series: 'seriatim_leads{job="seriatim", instance="grows"}', values: 1x100}
      - {series: 'seriatim_leads{job="seriatim", instance="well"}', values: 1x100}
      - {series: 'seriatim_invalid_transactions{job="seriatim", instance="grows"}', values: 2000+10x100}
      - {series: 'seriatim_invalid_transactions{job="seriatim", instance="well"}', values: 2000+10x40 2000+10x60}
    promql_expr_test:
      - {expr: 'ALERTS{alertstate="firing"}', eval_time: 50m, exp_samples: []}
      - expr: count by (alertname, instance) (ALERTS{alertstate="firing"})
        eval_time: 90m
        exp_samples: [{labels: '{alertname="SeriatimInvalidGrows", instance="grows"}', value: 1}]

  - name: a certificate ten days before expiry, and one an hour after it
    interval: 15s
    input_series:
      - {series: 'seriatim_certificate_expiry_timestamp_seconds{instance="soon"}', values: 864060x10}
      - {series: 'seriatim_alarm{instance="soon", name="certificate_expires"}', values: 1x10}
      - {series: 'seriatim_alarm{instance="soon", name="certificate_expired"}', values: 0x10}
      - {series: 'seriatim_certificate_expiry_timestamp_seconds{instance="over"}', values: -3540x10}
      - {series: 'seriatim_alarm{instance="over", name="certificate_expires"}', values: 0x10}
      - {series: 'seriatim_alarm{instance="over", name="certificate_expired"}', values: 1x10}
      # Without TLS there is none that could expire.
      - {series: 'seriatim_certificate_expiry_timestamp_seconds{instance="plain"}', values: 0x10}
      - {series: 'seriatim_alarm{instance="plain", name="certificate_expired"}', values: 0x10}
    promql_expr_test:
      - expr: count by (alertname, instance) (ALERTS{alertstate="firing"})
        eval_time: 1m
        exp_samples:
          - {labels: '{alertname="SeriatimCertificateExpired", instance="over"}', value: 1}
          - {labels: '{alertname="SeriatimCertificateExpires", instance="soon"}', value: 1}

  - name: a server restarted after a panic, and a quarantined batch
    interval: 15s
    input_series:
      - {series: 'seriatim_leads{instance="a"}', values: 1x10}
      - {series: 'seriatim_start_time_seconds{instance="a"}', values: 10x4 70x6}
      - {series: 'seriatim_last_panic_timestamp_seconds{instance="a"}', values: 0x4 70x6}
      - {series: 'seriatim_alarm{instance="a", name="panicked"}', values: 0x4 1x6}
      - {series: 'seriatim_quarantined_batches{instance="a"}', values: 0x4 1x6}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 2m
        exp_samples:
          - {labels: '{alertname="SeriatimPanicked"}', value: 1}
          - {labels: '{alertname="SeriatimQuarantinedBatches"}', value: 1}
          - {labels: '{alertname="SeriatimRestarted"}', value: 1}

  - name: an uncleaned store, a held bound, and invalid transactions without a store
    interval: 15s
    input_series:
      - {series: 'seriatim_slowest_store_uncleaned_seconds{instance="behind"}', values: 4000x10}
      - {series: 'seriatim_alarm{instance="behind", name="store_not_cleaned"}', values: 1x10}
      - {series: 'seriatim_slowest_store_uncleaned_seconds{instance="held"}', values: 20x10}
      - {series: 'seriatim_alarm{instance="held", name="store_not_cleaned"}', values: 0x10}
      - {series: 'seriatim_alarm{instance="held", name="cleaning_held_back"}', values: 1x10}
      - {series: 'seriatim_invalid_transactions{instance="none"}', values: 2000x10}
      - {series: 'seriatim_alarm{instance="none", name="invalid_pile_up"}', values: 1x10}
    promql_expr_test:
      - expr: count by (alertname, instance) (ALERTS{alertstate="firing"})
        eval_time: 1m
        exp_samples:
          - {labels: '{alertname="SeriatimStoreNotCleaned", instance="behind"}', value: 1}
          - {labels: '{alertname="SeriatimCleaningHeldBack", instance="held"}', value: 1}
          - {labels: '{alertname="SeriatimInvalidPileUp", instance="none"}', value: 1}

  - name: a full tail, absent replicas, a dropped consumer, and a follower that only has the figures
    interval: 15s
    input_series:
      - {series: 'seriatim_feed_tail_used_ratio{instance="full"}', values: 1x10}
      - {series: 'seriatim_alarm{instance="full", name="tail_full"}', values: 1x10}
      - {series: 'seriatim_alarm{instance="full", name="tail_half_full"}', values: 1x10}
      - {series: 'seriatim_feed_tail_used_ratio{instance="follower"}', values: 1x10}
      - {series: 'seriatim_alarm{instance="follower", name="tail_half_full"}', values: 0x10}
      - {series: 'seriatim_feed_absent_replicas{instance="absent"}', values: 2x10}
      - {series: 'seriatim_alarm{instance="absent", name="replicas_absent"}', values: 1x10}
      - {series: 'seriatim_alarm{instance="late", name="consumer_dropped"}', values: 1x10}
      - {series: 'seriatim_alarm{instance="passed", name="replica_given_up"}', values: 1x10}
      - {series: 'seriatim_alarm{instance="damaged", name="history_damaged"}', values: 1x10}
      - {series: 'seriatim_alarm{instance="new", name="history_incomplete"}', values: 1x30}
    promql_expr_test:
      - expr: count by (alertname, instance) (ALERTS{alertstate="firing"})
        eval_time: 1m
        exp_samples:
          - {labels: '{alertname="SeriatimTailFull", instance="full"}', value: 1}
          - {labels: '{alertname="SeriatimTailHalfFull", instance="full"}', value: 1}
          - {labels: '{alertname="SeriatimReplicasAbsent", instance="absent"}', value: 1}
          - {labels: '{alertname="SeriatimConsumerDropped", instance="late"}', value: 1}
          - {labels: '{alertname="SeriatimReplicaGivenUp", instance="passed"}', value: 1}
          - {labels: '{alertname="SeriatimHistoryDamaged", instance="damaged"}', value: 1}
      - expr: count by (instance) (ALERTS{alertstate="firing", alertname="SeriatimHistoryIncomplete"})
        eval_time: 11m
        exp_samples:
          - {labels: '{instance="new"}', value: 1}

  - name: a table server with a lost store, one without a recent backup, and one that never had a backup
    interval: 15s
    input_series:
      - {series: 'seriatim_tables_lost_stores{instance="lost"}', values: 1x30}
      - {series: 'seriatim_alarm{instance="lost", name="store_lost"}', values: 1x30}
      - {series: 'seriatim_alarm{instance="late", name="backup_old"}', values: 1x30}
      - {series: 'seriatim_alarm{instance="late", name="backup_failing"}', values: 1x30}
      - {series: 'seriatim_alarm{instance="damaged", name="backup_damaged"}', values: 1x30}
      - {series: 'seriatim_alarm{instance="damaged", name="store_damaged"}', values: 1x30}
      - {series: 'seriatim_alarm{instance="full", name="volume_full"}', values: 1x30}
      - {series: 'seriatim_alarm{instance="full", name="volume_nearly_full"}', values: 1x30}
      - {series: 'seriatim_tables_lost_stores{instance="new"}', values: 0x30}
      - {series: 'seriatim_tables_last_backup_timestamp_seconds{instance="new"}', values: 0x30}
      - {series: 'seriatim_alarm{instance="new", name="store_lost"}', values: 0x30}
      - {series: 'seriatim_alarm{instance="new", name="backup_old"}', values: 0x30}
    promql_expr_test:
      - expr: count by (alertname, instance) (ALERTS{alertstate="firing"})
        eval_time: 6m
        exp_samples:
          - {labels: '{alertname="SeriatimStoreLost", instance="lost"}', value: 1}
          - {labels: '{alertname="SeriatimBackupOld", instance="late"}', value: 1}
          - {labels: '{alertname="SeriatimBackupFailing", instance="late"}', value: 1}
          - {labels: '{alertname="SeriatimBackupDamaged", instance="damaged"}', value: 1}
          - {labels: '{alertname="SeriatimStoreDamaged", instance="damaged"}', value: 1}
          - {labels: '{alertname="SeriatimVolumeFull", instance="full"}', value: 1}
          - {labels: '{alertname="SeriatimVolumeNearlyFull", instance="full"}', value: 1}

  - name: queues without workers or with given-up jobs alert once for all servers, and a passing backlog does not
    interval: 1m
    input_series:
      - {series: 'seriatim_tables_queue_oldest_due_seconds{job="shop", instance="a", queue="mails"}', values: 0+60x30}
      - {series: 'seriatim_tables_queue_oldest_due_seconds{job="shop", instance="b", queue="mails"}', values: 0+60x30}
      - {series: 'seriatim_tables_queue_oldest_due_seconds{job="shop", instance="a", queue="reports"}', values: 0+60x18 0x12}
      - {series: 'seriatim_tables_queue_failed_jobs{job="shop", instance="a", queue="mails"}', values: 0x30}
      - {series: 'seriatim_tables_queue_failed_jobs{job="bank", instance="c"}', values: 2x30}
      - {series: 'seriatim_tables_queue_failed_jobs{job="bank", instance="d"}', values: 2x30}
    promql_expr_test:
      - expr: max by (alertname, job, instance, queue) (max_over_time(ALERTS{alertstate="firing"}[30m]))
        eval_time: 30m
        exp_samples:
          - {labels: '{alertname="SeriatimJobsWait", job="shop", queue="mails"}', value: 1}
          - {labels: '{alertname="SeriatimJobsGivenUp", job="bank"}', value: 1}
    alert_rule_test:
      - alertname: SeriatimJobsGivenUp
        eval_time: 1m
        exp_alerts:
          - exp_labels: {job: bank, severity: warning}
            exp_annotations:
              summary: 2 jobs of a queue in bank are given up
              description: >-
                `seriatim tables jobs failed QUEUE` lists them with their errors. Fix the cause and run `seriatim tables jobs retry`, or
                remove them with `seriatim tables jobs cancel`.
