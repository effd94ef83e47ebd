# Prometheus alerts. Scrape /metrics on each member's client port or --listen-metrics-urls, in a job
# whose name contains "muster". The name matters because etcd, other gRPC servers and your services
# may export the same metrics. docs/operate/alerts.md is the runbook, and alerts_test.yaml shows
# when each alert fires.
groups:
  - name: muster
    rules:
      - alert: MusterMemberDown
        # Exclude targets from Muster's service discovery (docs/reference/http.md). They have a
        # "service" label and no port in "instance".
        expr: up{job=~".*muster.*"} == 0 unless up{service!="", instance!~".+:[0-9]+"}
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} cannot be scraped"
          description: "The member is down or unreachable. A cluster of three needs two members to accept writes."
          runbook_url: https://github.com/musterhq/muster/blob/main/docs/operate/alerts.md#mustermemberdown
      - alert: MusterNoLeader
        expr: etcd_server_has_leader{job=~".*muster.*"} == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} has no leader"
          description: "The member rejects writes and linearizable reads. If all members report this, the cluster has lost its quorum."
          runbook_url: https://github.com/musterhq/muster/blob/main/docs/operate/alerts.md#musternoleader
      - alert: MusterMemberApart
        # Subtract 1 because the known peers include the member itself.
        expr: sum by (job, instance) (etcd_network_known_peers{job=~".*muster.*"}) - 1 - (sum by (job, instance) (etcd_network_active_peers{job=~".*muster.*"}) or 0 * sum by (job, instance) (etcd_network_known_peers{job=~".*muster.*"})) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has no connection to {{ $value }} of its peers"
          description: "Members that can't reach each other fall behind, or cause repeated elections."
          runbook_url: https://github.com/musterhq/muster/blob/main/docs/operate/alerts.md#mustermemberapart
      - alert: MusterLeaderChanges
        expr: increase(etcd_server_leader_changes_seen_total{job=~".*muster.*"}[15m]) >= 4
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has seen {{ $value | humanize }} leader changes in 15 minutes"
          description: "Writes wait during each election."
          runbook_url: https://github.com/musterhq/muster/blob/main/docs/operate/alerts.md#musterleaderchanges
      - alert: MusterDiskSlow
        expr: histogram_quantile(0.99, rate(etcd_disk_wal_fsync_duration_seconds_bucket{job=~".*muster.*"}[5m])) > 0.25
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has a p99 log sync latency of {{ $value | humanizeDuration }}"
          description: "Each write waits for a disk sync on a majority of the members."
          runbook_url: https://github.com/musterhq/muster/blob/main/docs/operate/alerts.md#musterdiskslow
      - alert: MusterSpaceLow
        # History does not count on a member that compacts it under pressure.
        expr: >
          (
            etcd_mvcc_db_total_size_in_use_in_bytes{job=~".*muster.*"}
              - (muster_mvcc_history_bytes and ignoring (retention) muster_server_auto_compaction{retention="auto"})
            or etcd_mvcc_db_total_size_in_use_in_bytes{job=~".*muster.*"}
          ) / (etcd_server_quota_backend_bytes{job=~".*muster.*"} > 0) > 0.75
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} uses {{ $value | humanizePercentage }} of its quota"
          description: "At 100 % the cluster rejects writes and new registrations. Run muster ctl doctor to see whether history or live data fills the store."
          runbook_url: https://github.com/musterhq/muster/blob/main/docs/operate/alerts.md#musterspacelow
      - alert: MusterSpaceGone
        expr: etcd_mvcc_db_total_size_in_use_in_bytes{job=~".*muster.*"} / (etcd_server_quota_backend_bytes{job=~".*muster.*"} > 0) > 0.95
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} uses {{ $value | humanizePercentage }} of its quota"
          description: "The cluster is rejecting writes, or soon will."
          runbook_url: https://github.com/musterhq/muster/blob/main/docs/operate/alerts.md#musterspacegone
      - alert: MusterMemoryLow
        # A store above its capacity may still run, but not survive a snapshot from the leader.
        expr: >
          muster_server_memory_used_bytes / muster_server_memory_limit_bytes > 0.75
          or muster_server_memory_full == 1
          or (
            etcd_mvcc_db_total_size_in_use_in_bytes
              - (muster_mvcc_history_bytes and ignoring (retention) muster_server_auto_compaction{retention="auto"})
            or etcd_mvcc_db_total_size_in_use_in_bytes
          ) / muster_server_store_capacity_bytes > 1.125
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} may run out of memory"
          description: "The member refuses clients, or may be killed and fail to start again. Run muster ctl doctor to see the cause."
          runbook_url: https://github.com/musterhq/muster/blob/main/docs/operate/alerts.md#mustermemorylow
      - alert: MusterHistoryUncompacted
        # The last condition spares a store that a client compacts, as Kubernetes' API server does.
        expr: >
          muster_mvcc_history_bytes > etcd_mvcc_db_total_size_in_use_in_bytes / 2
          and etcd_mvcc_db_total_size_in_use_in_bytes / (
            muster_server_store_capacity_bytes < etcd_server_quota_backend_bytes or etcd_server_quota_backend_bytes > 0
          ) > 0.5
          and ignoring (retention) muster_server_auto_compaction{retention="0"}
          unless changes(etcd_debugging_mvcc_compact_revision[1h]) > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has {{ $value | humanize1024 }}B of history that nothing compacts"
          description: "The history grows until writes are rejected or the member runs out of memory."
          runbook_url: https://github.com/musterhq/muster/blob/main/docs/operate/alerts.md#musterhistoryuncompacted
      - alert: MusterPrefixQuotaLow
        expr: |
          max by (job, prefix) (muster_quota_used_bytes / (muster_quota_limit_bytes > 0)) > 0.9
          or max by (job, prefix) (muster_quota_used_keys / (muster_quota_limit_keys > 0)) > 0.9
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.prefix }} uses {{ $value | humanizePercentage }} of its quota"
          description: "At 100 % writes that add to this prefix are rejected. Other prefixes are not affected. 'muster ctl quota list' names a hidden prefix."
          runbook_url: https://github.com/musterhq/muster/blob/main/docs/operate/alerts.md#musterprefixquotalow
      - alert: MusterDiskFull
        expr: muster_disk_free_bytes / muster_disk_size_bytes < 0.1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has {{ $value | humanizePercentage }} of its disk left"
          description: "The member will stop if the disk fills up."
          runbook_url: https://github.com/musterhq/muster/blob/main/docs/operate/alerts.md#musterdiskfull
      - alert: MusterDiverged
        expr: max by (job, Member) (muster_server_diverged) > 0
        for: 0m
        labels: {severity: critical}
        annotations:
          summary: "Member {{ $labels.Member }} has data that differs from the majority"
          description: "The member has stopped and must be replaced."
          runbook_url: https://github.com/musterhq/muster/blob/main/docs/operate/alerts.md#musterdiverged
      - alert: MusterProposalsFail
        expr: rate(etcd_server_proposals_failed_total{job=~".*muster.*"}[5m]) > 0.1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has {{ $value | humanize }} failed proposals per second"
          description: "Clients see writes that time out, or whose outcome is unknown."
          runbook_url: https://github.com/musterhq/muster/blob/main/docs/operate/alerts.md#musterproposalsfail
      - alert: MusterRequestsFail
        expr: sum by (job, instance, grpc_service, grpc_method) (rate(grpc_server_handled_total{job=~".*muster.*", grpc_service=~"(etcdserverpb|v3lockpb|v3electionpb)[.].+", grpc_code=~"Unavailable|DeadlineExceeded|ResourceExhausted|Internal|DataLoss|Unknown"}[5m])) / sum by (job, instance, grpc_service, grpc_method) (rate(grpc_server_handled_total{job=~".*muster.*", grpc_service=~"(etcdserverpb|v3lockpb|v3electionpb)[.].+"}[5m])) > 0.05
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value | humanizePercentage }} of the calls to {{ $labels.grpc_method }} fail at {{ $labels.instance }}"
          description: "The calls fail with server-side errors, not because the requests are invalid."
          runbook_url: https://github.com/musterhq/muster/blob/main/docs/operate/alerts.md#musterrequestsfail
      - alert: MusterOverloaded
        expr: muster_server_overloaded == 1
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "Many hosts are waiting for {{ $labels.instance }}"
          description: "For up to five minutes, dead hosts keep their traffic, and if this member leads, no lease or lock expires."
          runbook_url: https://github.com/musterhq/muster/blob/main/docs/operate/alerts.md#musteroverloaded
      - alert: MusterLeasesSuspect
        expr: max by (job) (muster_leases_suspect) > 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} leases expired at once and are being kept"
          description: "So many registrations expired together that a network failure is more likely than service failures."
          runbook_url: https://github.com/musterhq/muster/blob/main/docs/operate/alerts.md#musterleasessuspect
      - alert: MusterWatchersBehind
        expr: increase(muster_watch_fell_behind_total[15m]) > 20
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has watchers that cannot keep up with writes"
          description: "These watchers receive events late."
          runbook_url: https://github.com/musterhq/muster/blob/main/docs/operate/alerts.md#musterwatchersbehind
      - alert: MusterUpgradeUnfinished
        expr: max by (job) (muster_server_feature_level) > min by (job) (muster_cluster_feature_level)
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "Members of {{ $labels.job }} run different releases"
          description: "New features are disabled until all members are upgraded."
          runbook_url: https://github.com/musterhq/muster/blob/main/docs/operate/alerts.md#musterupgradeunfinished
      - alert: MusterFilesLow
        expr: process_open_fds{job=~".*muster.*"} / process_max_fds > 0.8 unless on (job, instance) up{service!="", instance!~".+:[0-9]+"}
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has used {{ $value | humanizePercentage }} of its file descriptor limit"
          description: "At 100 % the member cannot accept connections."
          runbook_url: https://github.com/musterhq/muster/blob/main/docs/operate/alerts.md#musterfileslow
      - alert: MusterDNSStale
        expr: muster_dns_index_staleness_seconds > 60
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "DNS at {{ $labels.instance }} is serving data that is {{ $value | humanizeDuration }} old"
          description: "Answers do not reflect instances that were added or removed since then."
          runbook_url: https://github.com/musterhq/muster/blob/main/docs/operate/alerts.md#musterdnsstale
      - alert: MusterLinkStale
        expr: min by (job, dc, copy) (muster_link_age_seconds) > 45
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }} has a stale replica of data centre {{ $labels.dc }} ({{ $labels.copy }})"
          description: "Remote changes are not arriving, and failover uses that data centre last."
          runbook_url: https://github.com/musterhq/muster/blob/main/docs/operate/alerts.md#musterlinkstale
      - alert: MusterLinkDeletesHeld
        expr: min by (job, dc, copy) (muster_link_deletes_held) > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }} is postponing deletes from data centre {{ $labels.dc }} ({{ $labels.copy }})"
          description: "The remote cluster was restored or bootstrapped again. The replica keeps deleted keys until you run muster link with --accept-source."
          runbook_url: https://github.com/musterhq/muster/blob/main/docs/operate/alerts.md#musterlinkdeletesheld
      - alert: MusterLinkKeysHeld
        expr: min by (job, dc, copy) (muster_link_held_keys) > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }} holds {{ $value }} keys of data centre {{ $labels.dc }} ({{ $labels.copy }})"
          description: "These keys were written locally, or their source was restored. The link still replicates the others."
          runbook_url: https://github.com/musterhq/muster/blob/main/docs/operate/alerts.md#musterlinkkeysheld
      - alert: MusterLinkKeysSkipped
        expr: min by (job, dc, copy) (muster_link_skipped_keys) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }} lacks {{ $value }} keys of data centre {{ $labels.dc }} ({{ $labels.copy }})"
          description: "The link cannot store these keys. It still replicates the others."
          runbook_url: https://github.com/musterhq/muster/blob/main/docs/operate/alerts.md#musterlinkkeysskipped
      - alert: MusterAgentProblem
        # The part "services" also counts failing health checks, which are not the agent's problem.
        expr: muster_agent_problems{part!="services"} > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "The agent at {{ $labels.instance }} has a problem in the component {{ $labels.part }}"
          description: "Run muster agent status on that host to see the problem and the fix."
          runbook_url: https://github.com/musterhq/muster/blob/main/docs/operate/alerts.md#musteragentproblem
      - alert: MusterCertificateExpiring
        # Fire in the last fifth of the lifetime, but at most 14 days ahead, or 30 days for a CA. An
        # enrolled machine renews at half of the lifetime, so its certificate never gets that old.
        expr: |
          muster_certificate_expiry_timestamp_seconds - time()
            < (muster_certificate_expiry_timestamp_seconds - muster_certificate_start_timestamp_seconds) / 5
          and (
            muster_certificate_expiry_timestamp_seconds - time() < 14 * 86400
              or muster_certificate_expiry_timestamp_seconds{use=~"ca|.+-ca"} - time() < 30 * 86400
          )
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "The {{ $labels.use }} certificate of {{ $labels.instance }} expires soon or has expired (time left: {{ $value | humanizeDuration }})"
          description: "New connections fail once it has expired. Issue it again, or find out why it was not renewed."
          runbook_url: https://github.com/musterhq/muster/blob/main/docs/operate/alerts.md#mustercertificateexpiring
      - alert: MusterRenewalFailing
        # A failed renewal is retried at least every five minutes.
        expr: increase(muster_certificate_renewal_failures_total[10m]) > 0
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} cannot renew its certificate"
          description: "Its log gives the reason. The current certificate works until it expires, and can also be renewed after that."
          runbook_url: https://github.com/musterhq/muster/blob/main/docs/operate/alerts.md#musterrenewalfailing
      # The next alert ignores members without a leader, whose view is out of date. It omits the
      # kinds cluster, quota, link_stale and backup_*, which have alerts of their own.
      - alert: MusterProblemPersists
        # If Prometheus scrapes the agents, MusterAgentProblem covers the kind agent_stuck.
        expr: |
          max by (job, kind) (
            (
              muster_problems{kind=~"service_.*|host_lost|dead_letters|subscriber_failing|config_.*|certificate", severity="warning"}
                or (muster_problems{kind="agent_stuck"} unless on () muster_agent_problems)
                or muster_problem{subject=~"(history_unwritable|checkpoint_failing|not_serving)/.*"}
            ) and on (job, instance) etcd_server_has_leader == 1
          ) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }} has problems of the kind {{ $labels.kind }}: {{ $value }}"
          description: "Run muster ctl doctor to see the problems, the causes and the fixes."
          runbook_url: https://github.com/musterhq/muster/blob/main/docs/operate/alerts.md#musterproblempersists
      # The members report on backups, so these alerts also fire if the runner's host is gone.
      - alert: MusterBackupLate
        expr: max by (job) (muster_problems{kind="backup_late"} and on (job, instance) etcd_server_has_leader == 1) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }} has backups that lack recent writes: {{ $value }}"
          description: "Run muster ctl doctor to see the archive, the cause and the fix."
          runbook_url: https://github.com/musterhq/muster/blob/main/docs/operate/alerts.md#musterbackuplate
      - alert: MusterBackupUnverified
        expr: max by (job) (muster_problems{kind="backup_unverified"} and on (job, instance) etcd_server_has_leader == 1) > 0
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }} has backups that are not known to be restorable: {{ $value }}"
          description: "A verification failed or is overdue. Run muster ctl doctor to see the archive, the cause and the fix."
          runbook_url: https://github.com/musterhq/muster/blob/main/docs/operate/alerts.md#musterbackupunverified
      - alert: MusterScrapeLoginFails
        expr: min by (job) (muster_scrape_login_failed) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }} refuses the credentials of Prometheus"
          description: "Alerts cannot name the services that are down."
          runbook_url: https://github.com/musterhq/muster/blob/main/docs/operate/alerts.md#musterscrapeloginfails
  - name: muster-services
    interval: 5s
    rules:
      # A member without a leader counts only if no member has one. Prometheus adds the prefix exported_ if
      # the target has a label of the same name, as under Kubernetes. The service's team replaces the target's.
      - record: service:muster_service_down:max
        expr: |
          max by (job, namespace, service, team, exported_namespace, exported_service) (
            label_replace(muster_service_down, "team", "$1", "exported_team", "(.+)")
              unless on (job, instance) (etcd_server_has_leader == 0 and on (job) etcd_server_has_leader == 1)
          )
      - alert: MusterServiceDown
        # The second part fires without a name if Prometheus may not read that of any service that is down.
        expr: |
          service:muster_service_down:max > 0
          or on (job)
          max by (job) (
            sum by (job, instance) (
              muster_problems{kind=~"service_down|service_vanished|host_lost", severity="critical"}
                or (muster_problems{kind="cluster", severity="critical"} and on (job, instance) muster_leases_suspect > 0)
            ) and on (job, instance) etcd_server_has_leader == 1
          ) > 0
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: '{{ or $labels.exported_service $labels.service "A service" }} has no healthy instance in {{ $labels.job }}'
          description: >-
            {{ range printf "max by (check) (muster_service_check_mistyped{job=%q,namespace=%q,service=%q,exported_namespace=%q,exported_service=%q})"
            $labels.job $labels.namespace $labels.service $labels.exported_namespace $labels.exported_service | query | sortByLabel "check" -}}
            Its check {{ .Labels.check }} seems to be mistyped. {{ end -}}
            Run muster ctl doctor to see the causes and the fixes.
          runbook_url: https://github.com/musterhq/muster/blob/main/docs/operate/alerts.md#musterservicedown
      - alert: MusterServiceUnstable
        # Three changes mean a second outage. Five minutes have 60 steps; an average would cover only
        # the time for which a new service has existed.
        expr: |
          sum_over_time(service:muster_service_down:max[5m:5s]) / 60 > 0.25
            and changes(service:muster_service_down:max[5m]) >= 3
        labels: {severity: critical}
        annotations:
          summary: "{{ or $labels.exported_service $labels.service }} keeps going down in {{ $labels.job }}"
          description: "It was down for {{ $value | humanizePercentage }} of five minutes. Run muster ctl history --kind incident."
          runbook_url: https://github.com/musterhq/muster/blob/main/docs/operate/alerts.md#musterserviceunstable
      - alert: MusterProblemCritical
        # Count the critical problems, and subtract those for which MusterServiceDown, MusterDiverged and
        # MusterSpaceGone page. MusterNoLeader covers the members without a leader.
        expr: |
          sum by (job, kind) (
            max by (job, kind, severity) (
              muster_problems{kind!~"service_down|service_vanished|host_lost", severity="critical"}
                and on (job, instance) etcd_server_has_leader == 1
            )
            or -label_replace(
              group by (job) (muster_leases_suspect > 0) or group by (job, Member) (muster_server_diverged > 0),
              "kind", "cluster", "", ""
            )
            or -label_replace(
              group by (job) (etcd_mvcc_db_total_size_in_use_in_bytes / (etcd_server_quota_backend_bytes > 0) > 0.95),
              "kind", "quota", "", ""
            )
          ) > 0
        # The alarm of a store that was full only for a moment stays for a minute.
        for: 75s
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.job }} has critical problems of the kind {{ $labels.kind }}: {{ $value }}"
          description: "Run muster ctl doctor to see the problems, the causes and the fixes."
          runbook_url: https://github.com/musterhq/muster/blob/main/docs/operate/alerts.md#musterproblemcritical
