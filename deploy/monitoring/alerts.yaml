# Alerts for Prometheus. Members are scraped at /metrics of their client port, or of
# --listen-metrics-urls, by a job with "muster" in its name. What to do about each is in
# docs/operate/alerts.md; alerts_test.yaml shows when each fires.
# Other jobs may have some of the same metrics: those of etcd, of gRPC servers, of your services.
groups:
  - name: muster
    rules:
      - alert: MusterMemberDown
        # Services that Muster itself lists as targets (docs/reference/http.md) aren't members: they have a label "service", and no port in "instance".
        expr: up{job=~".*muster.*"} == 0 unless up{service!="", instance!~".+:[0-9]+"}
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} can't be asked how it is"
          description: "A cluster of three goes on with two members, and not with one."
          runbook_url: https://github.com/musterhq/muster/blob/main/docs/operate/alerts.md#mustermemberdown
      - alert: MusterNoLeader
        expr: etcd_server_has_leader{job=~".*muster.*"} == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} knows no leader"
          description: "It takes no writes and no linearizable reads. If all members say so, the cluster has lost its quorum."
          runbook_url: https://github.com/musterhq/muster/blob/main/docs/operate/alerts.md#musternoleader
      - alert: MusterMemberApart
        # It knows itself, too, and has no connection there.
        expr: sum by (job, instance) (etcd_network_known_peers{job=~".*muster.*"}) - 1 - (sum by (job, instance) (etcd_network_active_peers{job=~".*muster.*"}) or 0 * sum by (job, instance) (etcd_network_known_peers{job=~".*muster.*"})) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has no connection to {{ $value }} of its peers"
          description: "Members that can't reach each other fall behind, or elect leaders in turn."
          runbook_url: https://github.com/musterhq/muster/blob/main/docs/operate/alerts.md#mustermemberapart
      - alert: MusterLeaderChanges
        expr: increase(etcd_server_leader_changes_seen_total{job=~".*muster.*"}[15m]) >= 4
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has seen {{ $value | humanize }} changes of the leader in a quarter of an hour"
          description: "Each one holds up writes for an election."
          runbook_url: https://github.com/musterhq/muster/blob/main/docs/operate/alerts.md#musterleaderchanges
      - alert: MusterDiskSlow
        expr: histogram_quantile(0.99, rate(etcd_disk_wal_fsync_duration_seconds_bucket{job=~".*muster.*"}[5m])) > 0.25
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} waits {{ $value | humanizeDuration }} for its disk"
          description: "Each write waits for the disks of a majority."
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
          description: "At 100 % the cluster refuses writes and new registrations. muster ctl doctor says whether history or live data fill it."
          runbook_url: https://github.com/musterhq/muster/blob/main/docs/operate/alerts.md#musterspacelow
      - alert: MusterSpaceGone
        expr: etcd_mvcc_db_total_size_in_use_in_bytes{job=~".*muster.*"} / (etcd_server_quota_backend_bytes{job=~".*muster.*"} > 0) > 0.95
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} uses {{ $value | humanizePercentage }} of its quota"
          description: "The cluster refuses writes, or is about to."
          runbook_url: https://github.com/musterhq/muster/blob/main/docs/operate/alerts.md#musterspacegone
      - alert: MusterPrefixQuotaLow
        expr: |
          max by (job, prefix) (muster_quota_used_bytes / (muster_quota_limit_bytes > 0)) > 0.9
          or max by (job, prefix) (muster_quota_used_keys / (muster_quota_limit_keys > 0)) > 0.9
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.prefix }} uses {{ $value | humanizePercentage }} of its quota"
          description: "At 100 % writes that add to this prefix are refused. Other prefixes are not affected."
          runbook_url: https://github.com/musterhq/muster/blob/main/docs/operate/alerts.md#musterprefixquotalow
      - alert: MusterDiskFull
        expr: muster_disk_free_bytes / muster_disk_size_bytes < 0.1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has {{ $value | humanizePercentage }} of its disk left"
          description: "A member that can't write stops."
          runbook_url: https://github.com/musterhq/muster/blob/main/docs/operate/alerts.md#musterdiskfull
      - alert: MusterDiverged
        expr: max by (job, Member) (muster_server_diverged) > 0
        for: 0m
        labels: {severity: critical}
        annotations:
          summary: "Member {{ $labels.Member }} has other data than the majority"
          description: "It has stopped by itself and must be replaced."
          runbook_url: https://github.com/musterhq/muster/blob/main/docs/operate/alerts.md#musterdiverged
      - alert: MusterProposalsFail
        expr: rate(etcd_server_proposals_failed_total{job=~".*muster.*"}[5m]) > 0.1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} fails to get {{ $value | humanize }} changes a second agreed"
          description: "Clients see writes that time out, or whose outcome is unknown."
          runbook_url: https://github.com/musterhq/muster/blob/main/docs/operate/alerts.md#musterproposalsfail
      - alert: MusterRequestsFail
        expr: sum by (job, instance, grpc_service, grpc_method) (rate(grpc_server_handled_total{job=~".*muster.*", grpc_service=~"(etcdserverpb|v3lockpb|v3electionpb)[.].+", grpc_code=~"Unavailable|DeadlineExceeded|ResourceExhausted|Internal|DataLoss|Unknown"}[5m])) / sum by (job, instance, grpc_service, grpc_method) (rate(grpc_server_handled_total{job=~".*muster.*", grpc_service=~"(etcdserverpb|v3lockpb|v3electionpb)[.].+"}[5m])) > 0.05
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value | humanizePercentage }} of the calls of {{ $labels.grpc_method }} fail at {{ $labels.instance }}"
          description: "For reasons that lie with the server, not with what was asked."
          runbook_url: https://github.com/musterhq/muster/blob/main/docs/operate/alerts.md#musterrequestsfail
      - alert: MusterLeasesSuspect
        expr: muster_leases_suspect > 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} leases have run out at once and are kept"
          description: "So many registrations would have gone that the network is suspected rather than the services."
          runbook_url: https://github.com/musterhq/muster/blob/main/docs/operate/alerts.md#musterleasessuspect
      - alert: MusterWatchersBehind
        expr: increase(muster_watch_fell_behind_total[15m]) > 20
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has watchers that read slower than is written"
          description: "They see changes late."
          runbook_url: https://github.com/musterhq/muster/blob/main/docs/operate/alerts.md#musterwatchersbehind
      - alert: MusterUpgradeUnfinished
        expr: max by (job) (muster_server_feature_level) > min by (job) (muster_cluster_feature_level)
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "Members of {{ $labels.job }} are of different releases"
          description: "What the newer one brought is refused until all are upgraded."
          runbook_url: https://github.com/musterhq/muster/blob/main/docs/operate/alerts.md#musterupgradeunfinished
      - alert: MusterFilesLow
        expr: process_open_fds{job=~".*muster.*"} / process_max_fds > 0.8 unless on (job, instance) up{service!="", instance!~".+:[0-9]+"}
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has used {{ $value | humanizePercentage }} of the files and connections it may open"
          description: "At 100 % it refuses connections."
          runbook_url: https://github.com/musterhq/muster/blob/main/docs/operate/alerts.md#musterfileslow
      - alert: MusterDNSStale
        expr: muster_dns_index_staleness_seconds > 60
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "DNS at {{ $labels.instance }} answers from what it knew {{ $value | humanizeDuration }} ago"
          description: "Instances that have come or gone since are not seen."
          runbook_url: https://github.com/musterhq/muster/blob/main/docs/operate/alerts.md#musterdnsstale
      - alert: MusterLinkStale
        expr: min by (job, dc, copy) (muster_link_age_seconds) > 45
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }} has a stale copy of data centre {{ $labels.dc }} ({{ $labels.copy }})"
          description: "Changes there are not seen, and failover uses that data centre last."
          runbook_url: https://github.com/musterhq/muster/blob/main/docs/operate/alerts.md#musterlinkstale
      - alert: MusterLinkDeletesHeld
        expr: min by (job, dc, copy) (muster_link_deletes_held) > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }} holds back the deletes of data centre {{ $labels.dc }} ({{ $labels.copy }})"
          description: "That cluster was restored or founded anew. The copy keeps deleted keys until the source is accepted."
          runbook_url: https://github.com/musterhq/muster/blob/main/docs/operate/alerts.md#musterlinkdeletesheld
      - alert: MusterLinkKeysSkipped
        expr: min by (job, dc, copy) (muster_link_skipped_keys) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }} lacks {{ $value }} keys of data centre {{ $labels.dc }} ({{ $labels.copy }})"
          description: "The link cannot store them, and copies the others."
          runbook_url: https://github.com/musterhq/muster/blob/main/docs/operate/alerts.md#musterlinkkeysskipped
      - alert: MusterAgentProblem
        # The part "services" also counts failing health checks, which are not the agent's problem.
        expr: muster_agent_problems{part!="services"} > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "The agent at {{ $labels.instance }} has a problem in its part {{ $labels.part }}"
          description: "muster agent status on that host names the problem and the remedy."
          runbook_url: https://github.com/musterhq/muster/blob/main/docs/operate/alerts.md#musteragentproblem
