# Alert rules for Seriatim's sequencers and table servers, most urgent first. The rules about a sequencer also cover one that is
# built into a table server.
#
# Use one job per cluster and one for all standalone servers, each with a name that begins with "seriatim". Where the server
# raises an alarm itself (seriatim_alarm), the rule uses it, so that each threshold is defined once. Followers export
# transaction metrics too: `and seriatim_leads == 1` avoids duplicate alerts.
#
# severity: `critical` pages an operator, `warning` can wait for working hours, `info` explains other alerts.
groups:
  - name: seriatim
    rules:
      # SeriatimMemberNotHeard covers a member that is down while its cluster has a leader.
      - alert: SeriatimDown
        expr: up{job=~"seriatim.*"} == 0 unless on (job) (seriatim_leads == 1 and seriatim_voters > 1)
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} is down"
          description: >-
            Scrapes have failed for a minute, and no other member is the leader. Check `systemctl status seriatim` and the
            log on that machine. A server that refuses to start gives the reason in its last lines.

      - alert: SeriatimNoLeader
        expr: max by (job) (seriatim_leads) == 0
        for: 15s
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.job }} has no leader: transactions cannot begin or commit"
          description: >-
            A cluster needs a majority of its voters. `seriatim cluster status` shows which are unreachable: start them, or
            repair the network between them. If their disks are lost, first read in docs/backup.md how to recover from the
            loss of a majority.

      - alert: SeriatimTablesNotReady
        expr: seriatim_tables_ready == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "The table server {{ $labels.instance }} cannot reach its sequencer"
          description: It sends its clients to other table servers, or only reads if the sequencer's disk is full. Its /readyz and its log give the reason.

      - alert: SeriatimTablesStoreFails
        expr: rate(seriatim_tables_failed_requests_total{kind="store"}[1m]) > 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "Requests at the table server {{ $labels.instance }} fail in a store"
          description: Run `seriatim tables status` with its stores file to find the store.

      - alert: SeriatimStoreLost
        expr: seriatim_tables_lost_stores and ignoring (name) seriatim_alarm{name="store_lost"} == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "The table server {{ $labels.instance }} cannot use {{ $value }} of its stores"
          description: >-
            Reads of their rows fail. The server's log and its live page name each store and the cause. Bring back a store that is
            unreachable. For one that has lost data, read docs/backup.md.

      - alert: SeriatimStoreDamaged
        expr: seriatim_alarm{name="store_damaged"} == 1
        labels: {severity: critical}
        annotations:
          summary: "A file of the embedded store of {{ $labels.instance }} was damaged"
          description: Check the disk. The server's log names any rows that it could not repair, and the remedy.

      - alert: SeriatimVolumeFull
        expr: seriatim_alarm{name="volume_full"} == 1
        labels: {severity: critical}
        annotations:
          summary: "The table server {{ $labels.instance }} refuses new rows, because its volume is full"
          description: Reads and deletes go on. Enlarge the volume, remove other files from it, delete rows, or drop a table.

      - alert: SeriatimVolumeNearlyFull
        expr: seriatim_alarm{name="volume_nearly_full"} == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The volume of the table server {{ $labels.instance }} is nearly full"
          description: Enlarge the volume, remove other files from it, delete rows, or drop a table.

      - alert: SeriatimDiskFull
        expr: seriatim_alarm{name="disk_full"} == 1
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} has no disk space for its log"
          description: >-
            New work is refused; acknowledged commits are safe. Free space on the disk of the data directory, but delete
            nothing in that directory. The server resumes automatically.

      - alert: SeriatimDiskFailing
        expr: seriatim_alarm{name="disk_failing"} == 1
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} cannot create log segments"
          description: >-
            New work is refused, and not for lack of space. The server's log names the cause: check the disk (`dmesg`),
            permissions and the limit of open files.

      # On an idle server with a slow disk the alarm ends between two writes, hence the window.
      - alert: SeriatimDiskStalled
        expr: max_over_time(seriatim_alarm{name="disk_stalled"}[30s]) == 1
        for: 45s
        labels: {severity: critical}
        annotations:
          summary: "The disk of {{ $labels.instance }} hangs or is slow"
          description: >-
            Writes to the log take a second or more. A standalone server commits no faster than that; a cluster goes on without
            this member while the others are a quorum. Check the disk of the data directory (`iostat -x 1`, `dmesg`).

      - alert: SeriatimReplicationStalled
        expr: max_over_time(seriatim_alarm{name="replication_stalled"}[30s]) == 1
        for: 45s
        labels: {severity: critical}
        annotations:
          summary: "Commits at {{ $labels.instance }} wait for the other members"
          description: >-
            The leader waits a second or more for a quorum. `seriatim cluster status` shows which members are behind: check
            their disks and the network.

      - alert: SeriatimTailFull
        expr: seriatim_alarm{name="tail_full"} == 1
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} refuses commits with writes: the tail of a feed is full"
          description: >-
            Nothing is lost. `seriatim feed ls` shows what fills it. Bring back a store that is behind and its replicas, and run a
            client of its database.

      - alert: SeriatimCertificateExpired
        expr: >-
          seriatim_certificate_expiry_timestamp_seconds - time()
          and ignoring (name) seriatim_alarm{name="certificate_expired"} == 1
        labels: {severity: critical}
        annotations:
          summary: "The certificate of {{ $labels.instance }} has expired"
          description: >-
            Clients that verify it can no longer connect. Replace the files of tls-cert and tls-key, then run `systemctl
            reload seriatim`. Open connections are kept.

      - alert: SeriatimPanicked
        expr: time() - seriatim_last_panic_timestamp_seconds and ignoring (name) seriatim_alarm{name="panicked"} == 1
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} panicked {{ $value | humanizeDuration }} ago"
          description: >-
            This is a bug. Acknowledged commits are safe, and the server has been restarted. The file `panicked` in its data
            directory has the location: report it, then remove the file.

      # The window is shorter than `for`, so that a single latency spike does not fire.
      - alert: SeriatimSlowSync
        expr: histogram_quantile(0.99, rate(seriatim_group_sync_seconds_bucket[2m])) > 0.025
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The p99 sync latency of {{ $labels.instance }} is {{ $value | humanizeDuration }}"
          description: >-
            Every commit waits for a sync. Check for other writers to that disk (`iostat -x 1`, `iotop`) and for disk errors
            (`dmesg`, `smartctl -a`). `seriatim check perf --data DIR` measures the disk. In a cluster, `seriatim cluster
            transfer` moves leadership to a member with a faster disk.

      - alert: SeriatimManyConflicts
        expr: >-
          rate(seriatim_refused_commits_total{reason="conflict"}[5m])
          / ignoring (reason) (rate(seriatim_committed_transactions_total[5m])
          + ignoring (reason) rate(seriatim_refused_commits_total{reason="conflict"}[5m])) > 0.3
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value | humanizePercentage }} of the commits at {{ $labels.instance }} are refused for a conflict"
          description: >-
            Many transactions write the same keys and have to retry. `seriatim tx conflicts` lists the change IDs and the
            winners; `--key KEY` shows whether a key is among them. Split the hot key, or write it in shorter transactions.

      - alert: SeriatimRefusesBegins
        expr: rate(seriatim_refused_begins_total[5m]) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} refuses {{ $value | humanize }} begins a second"
          description: >-
            Too many transactions are open, or requests exceed a limit; the clients' errors say which. `seriatim tx ls` lists
            the open transactions. open-max raises their limit.

      - alert: SeriatimOldTransaction
        expr: >-
          seriatim_oldest_transaction_seconds
          and ignoring (name) seriatim_alarm{name="old_transaction"} == 1
          and seriatim_leads == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "A transaction at {{ $labels.instance }} has been open for {{ $value | humanizeDuration }}"
          description: >-
            Stores keep old versions for it, and it blocks the pruning of invalid transactions. `seriatim tx ls` lists the
            oldest first, with their labels. If it is abandoned, end it with `seriatim tx invalidate TX --yes`.

      # A few invalid transactions are harmless, and remain until the stores next clean up.
      - alert: SeriatimInvalidGrows
        expr: deriv(seriatim_invalid_transactions[15m]) > 0 and seriatim_invalid_transactions > 1000 and seriatim_leads == 1
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "The invalid set at {{ $labels.instance }} has been growing for an hour"
          description: >-
            Each invalid transaction enlarges every snapshot until all stores have cleaned up its writes. `seriatim invalid
            blocked` shows the cause: a store that has stopped cleaning, or an old transaction. Sudden jumps mean that
            clients crash with open transactions.

      - alert: SeriatimStoreNotCleaned
        expr: seriatim_slowest_store_uncleaned_seconds and ignoring (name) seriatim_alarm{name="store_not_cleaned"} == 1
        labels: {severity: warning}
        annotations:
          summary: "A store of {{ $labels.instance }} has not been cleaned for {{ $value | humanizeDuration }}"
          description: >-
            Old versions and invalid transactions pile up. `seriatim store ls` names the store and its remedy. For a
            database of tables, run `seriatim tables clean`.

      - alert: SeriatimCleaningHeldBack
        expr: seriatim_alarm{name="cleaning_held_back"} == 1
        labels: {severity: warning}
        annotations:
          summary: "The stores of {{ $labels.instance }} may not clean any further"
          description: >-
            The clean bound or the visibility bound stands still. `seriatim invalid blocked` and `seriatim tx ls` show the
            transaction or batch that holds it.

      - alert: SeriatimInvalidPileUp
        expr: seriatim_invalid_transactions and ignoring (name) seriatim_alarm{name="invalid_pile_up"} == 1
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has {{ $value }} invalid transactions, and no registered store"
          description: >-
            None is ever forgotten. Register and clean every store, or remove their versions and then use `seriatim invalid
            truncate`.

      - alert: SeriatimTailHalfFull
        expr: seriatim_feed_tail_used_ratio and ignoring (name) seriatim_alarm{name="tail_half_full"} == 1
        labels: {severity: warning}
        annotations:
          summary: "The tail of a feed at {{ $labels.instance }} is at {{ $value | humanizePercentage }} of its limit"
          description: >-
            At the limit, commits with writes are refused. `seriatim feed ls` shows what fills it. Bring back a store that is behind
            and its replicas, and run a client of its database.

      - alert: SeriatimReplicasAbsent
        expr: seriatim_feed_absent_replicas and ignoring (name) seriatim_alarm{name="replicas_absent"} == 1
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} replicas of the stores of {{ $labels.instance }} are absent"
          description: >-
            The feed's history will pass them, or under the strict rule its tail grows. The server's log and its live page name the
            store. Start the replicas; if one is gone for good, use `seriatim feed set-replicas`.

      - alert: SeriatimReplicaGivenUp
        expr: seriatim_alarm{name="replica_given_up"} == 1
        labels: {severity: warning}
        annotations:
          summary: "The history at {{ $labels.instance }} has passed a replica of a store"
          description: >-
            If that replica is promoted as it is, it is refused. `seriatim feed ls` names the store. If the replica still exists, let
            it catch up or rebuild it.

      - alert: SeriatimHistoryDamaged
        expr: seriatim_alarm{name="history_damaged"} == 1
        labels: {severity: warning}
        annotations:
          summary: "The history of a feed at {{ $labels.instance }} is damaged or cannot be written"
          description: >-
            Commits go on, but stores can be repaired from less far back. The server's log names the file. Check its disk, and take a
            new backup of the tables.

      - alert: SeriatimHistoryIncomplete
        expr: seriatim_alarm{name="history_incomplete"} == 1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "The history at {{ $labels.instance }} is shorter than a consumer or a replica needs"
          description: >-
            Free disk space if it is short. A member of a cluster fetches what it lacks from the others, so remove no other member
            meanwhile.

      - alert: SeriatimBackupFailing
        expr: seriatim_alarm{name="backup_failing"} == 1
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "The backup of {{ $labels.instance }} fails, hangs or is refused"
          description: >-
            New commits are not protected. The server's log names the cause and the remedy, and the backup then goes on by itself.

      - alert: SeriatimBackupDamaged
        expr: seriatim_alarm{name="backup_damaged"} == 1
        labels: {severity: warning}
        annotations:
          summary: "A file in the backup of {{ $labels.instance }} was damaged or missing"
          description: >-
            The server protects the coming moments by itself. Check the backup's disk or bucket. `seriatim tables backups --verify`
            shows the moments that are left.

      - alert: SeriatimBackupOld
        expr: seriatim_alarm{name="backup_old"} == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The database of {{ $labels.instance }} has no recent backup"
          description: >-
            The last backup is older than backup-alarm-secs. Check the log of the program that takes the backups, and the space on
            their disk. `seriatim tables backup` takes one now.

      - alert: SeriatimConsumerDropped
        expr: seriatim_alarm{name="consumer_dropped"} == 1
        labels: {severity: warning}
        annotations:
          summary: "A consumer of a feed at {{ $labels.instance }} lagged too far and was dropped"
          description: >-
            `seriatim feed ls` names it. Start it from a new copy of the tables, or use `seriatim feed remove-consumer`.

      # Every table server of a database reports the same queues. The label `queue` is empty unless the server shows the names.
      - alert: SeriatimJobsWait
        expr: max by (job, queue) (seriatim_tables_queue_oldest_due_seconds) > 900
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: >-
            A job of {{ or $labels.queue "a queue" }} in {{ $labels.job }} has waited {{ $value | humanizeDuration }} for a worker
          description: >-
            The queue's workers are too few, or gone. `seriatim tables jobs ls` lists the queues. Read the workers' logs, and start
            more workers or raise their concurrency.

      - alert: SeriatimJobsGivenUp
        expr: max by (job, queue) (seriatim_tables_queue_failed_jobs) > 0
        labels: {severity: warning}
        annotations:
          summary: '{{ $value }} jobs of {{ or $labels.queue "a queue" }} in {{ $labels.job }} are given up'
          description: >-
            `seriatim tables jobs failed QUEUE` lists them with their errors. Fix the cause and run `seriatim tables jobs retry`, or
            remove them with `seriatim tables jobs cancel`.

      - alert: SeriatimQuarantinedBatches
        expr: seriatim_quarantined_batches > 0 and seriatim_leads == 1
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} atomic batches at {{ $labels.instance }} are quarantined"
          description: >-
            They could not be applied, and their keys stay locked. `seriatim batch ls --quarantined` lists them, and the
            server's log has each reason. Fix the cause and run `seriatim batch retry`, or drop them with `seriatim batch
            discard`.

      # Only the leader receives messages from all members.
      - alert: SeriatimMemberNotHeard
        expr: seriatim_voters - seriatim_voters_heard > 0 and seriatim_leads == 1
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} voters of {{ $labels.job }} are unreachable"
          description: >-
            The cluster is available, but tolerates fewer failures. `seriatim cluster status` shows which member is silent:
            check that server and its network. Remove a permanently lost member with `seriatim cluster remove`.

      - alert: SeriatimCertificateExpires
        expr: >-
          seriatim_certificate_expiry_timestamp_seconds - time()
          and ignoring (name) seriatim_alarm{name="certificate_expires"} == 1
        labels: {severity: warning}
        annotations:
          summary: "The certificate of {{ $labels.instance }} expires in {{ $value | humanizeDuration }}"
          description: >-
            Replace the files of tls-cert and tls-key, then run `systemctl reload seriatim`. Open connections are kept.

      - alert: SeriatimTephraInvalidList
        expr: seriatim_alarm{name="tephra_invalid_list"} == 1
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} sends 500 000 or more invalid transactions with every start"
          description: >-
            From 2 million, Tephra's clients cannot start transactions. Remove the invalid versions from all tables, and only
            then use `seriatim invalid truncate --before`.

      - alert: SeriatimNotDurable
        expr: seriatim_server_info unless seriatim_server_info{durable="true"}
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} loses all its state when it stops"
          description: >-
            It was started with --dev or --storage memory. Start it with storage = "disk" before anything relies on it.

      - alert: SeriatimRestarted
        expr: changes(seriatim_start_time_seconds[15m]) > 0
        labels: {severity: info}
        annotations:
          summary: "{{ $labels.instance }} was started {{ $value }} times within 15 minutes"
          description: >-
            If this was not planned, `journalctl -u seriatim` shows why the previous process ended: a disk failure, a panic,
            or the out-of-memory killer.
