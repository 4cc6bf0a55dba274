# What somebody should know of Seriatim servers, the most urgent first.
#
# Give each cluster a job of its own whose name begins with "seriatim", and the servers that stand alone another one. Where the
# server raises an alarm itself (seriatim_alarm), the rule asks for that, so that each limit stands in one place. Members that
# follow know of the transactions too: `and seriatim_leads == 1` has one of them speak.
#
# severity: `critical` wakes somebody, `warning` waits for the morning, `info` explains other alerts.
groups:
  - name: seriatim
    rules:
      # A member that is down while the others go on is told of by SeriatimMemberNotHeard.
      - alert: SeriatimDown
        expr: up{job=~"seriatim.*"} == 0 unless on (job) (seriatim_leads == 1 and seriatim_voters > 1)
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} does not answer"
          description: >-
            Nobody has told its metrics for a minute, and no other member leads. Look at `systemctl status seriatim` and its log
            on that machine. A server that refuses to start names the reason in its last lines.

      - alert: SeriatimNoLeader
        expr: max by (job) (seriatim_leads) == 0
        for: 15s
        labels: {severity: critical}
        annotations:
          summary: "Nobody leads {{ $labels.job }}: nothing is decided"
          description: >-
            Without a majority of its voters a cluster neither begins nor commits. `seriatim cluster status` shows who is away:
            start them, or mend the network between them. If their disks are lost, read "When two of three are gone for good" in
            docs/cluster.md first.

      - alert: SeriatimDiskFull
        expr: seriatim_alarm{name="disk_full"} == 1
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} has no room for its log"
          description: >-
            New work is refused; what was acknowledged is safe. Free space on the disk of the data directory, but delete nothing
            in that directory. The server goes on by itself.

      - alert: SeriatimDiskFailing
        expr: seriatim_alarm{name="disk_failing"} == 1
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} cannot make segments for its log"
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

      - alert: SeriatimCertificateExpired
        expr: >-
          seriatim_certificate_expiry_timestamp_seconds - time()
          and ignoring (name) seriatim_alarm{name="certificate_expired"} == 1
        labels: {severity: critical}
        annotations:
          summary: "The certificate of {{ $labels.instance }} has expired"
          description: >-
            Clients that check it do not connect any more. Put a new one in the place of the files of tls-cert and tls-key, then
            `systemctl reload seriatim`: open connections stay.

      - alert: SeriatimPanicked
        expr: time() - seriatim_last_panic_timestamp_seconds and ignoring (name) seriatim_alarm{name="panicked"} == 1
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} panicked {{ $value | humanizeDuration }} ago"
          description: >-
            That is a bug. What was acknowledged stands, and the server was started again. The file `panicked` in its data
            directory says where it happened: report it, then remove the file.

      # Over a window that is short against `for`, so that a disk may stumble once.
      - alert: SeriatimSlowSync
        expr: histogram_quantile(0.99, rate(seriatim_group_sync_seconds_bucket[2m])) > 0.025
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "1 in 100 syncs of {{ $labels.instance }} takes {{ $value | humanizeDuration }} or more"
          description: >-
            Every commit waits for a sync. See who else writes to that disk (`iostat -x 1`, `iotop`), and whether it is failing
            (`dmesg`, `smartctl -a`). `seriatim check perf --data DIR` measures what the disk can do. In a cluster `seriatim
            cluster transfer` gives the lead to a member with a better one.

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
            Many transactions write the same keys and do their work again. `seriatim tx conflicts` names the change ids and who
            won; with `--key KEY` it tells whether a key is among them. Split the hot key, or write it in shorter transactions.

      - alert: SeriatimRefusesBegins
        expr: rate(seriatim_refused_begins_total[5m]) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} refuses {{ $value | humanize }} begins a second"
          description: >-
            Too many transactions are open, or clients ask for more than the limits allow; the errors that they get say which.
            `seriatim tx ls` shows who holds transactions open. open-max raises the limit.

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
            Stores keep old versions for it, and it keeps invalid transactions from being forgotten. `seriatim tx ls` lists the
            oldest first, with the labels of those who began them. If nobody needs it, `seriatim tx invalidate TX --yes`
            ends it.

      # A few of them cost nothing, and stay until a store has cleaned the next time.
      - alert: SeriatimInvalidGrows
        expr: deriv(seriatim_invalid_transactions[15m]) > 0 and seriatim_invalid_transactions > 1000 and seriatim_leads == 1
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "The invalid transactions at {{ $labels.instance }} have been growing for an hour"
          description: >-
            Each makes every snapshot larger until all stores have cleaned what it wrote. `seriatim invalid blocked` shows who
            keeps them: a store that does not clean any more, or an old transaction. If their number jumps, clients die with open
            transactions.

      - alert: SeriatimQuarantinedBatches
        expr: seriatim_quarantined_batches > 0 and seriatim_leads == 1
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} recorded batches at {{ $labels.instance }} wait for an operator"
          description: >-
            Nobody could apply them, and their keys stay locked. `seriatim batch ls --quarantined` lists them, and the server's log
            has the reason of each. When it is mended, `seriatim batch retry` has them applied; `seriatim batch discard` gives
            them up.

      # Only the leader hears everybody. A follower hears the leader alone.
      - alert: SeriatimMemberNotHeard
        expr: seriatim_voters - seriatim_voters_heard > 0 and seriatim_leads == 1
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} voters of {{ $labels.job }} are not heard"
          description: >-
            The others go on, but bear one failure less. `seriatim cluster status` shows who is silent: look at that server and at
            the network to it. One that will not come back has to be taken out by `seriatim cluster remove`.

      - alert: SeriatimCertificateExpires
        expr: >-
          seriatim_certificate_expiry_timestamp_seconds - time()
          and ignoring (name) seriatim_alarm{name="certificate_expires"} == 1
        labels: {severity: warning}
        annotations:
          summary: "The certificate of {{ $labels.instance }} expires in {{ $value | humanizeDuration }}"
          description: >-
            Put a new one in the place of the files of tls-cert and tls-key, then `systemctl reload seriatim`: nobody is
            disconnected.

      - alert: SeriatimNotDurable
        expr: seriatim_server_info unless seriatim_server_info{durable="true"}
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} forgets everything when it stops"
          description: >-
            It was started with --dev or --storage memory. Start it with storage = "disk" before anything relies on it.

      - alert: SeriatimRestarted
        expr: changes(seriatim_start_time_seconds[15m]) > 0
        labels: {severity: info}
        annotations:
          summary: "{{ $labels.instance }} was started {{ $value }} times within 15 minutes"
          description: >-
            If nobody did it on purpose, `journalctl -u seriatim` has the last words of the one before: a failed disk, a panic, or
            a kernel without memory.
