# Checks that each alert fires under its condition, and that none fires for a healthy cluster.
# promtool test rules alerts_test.yaml
rule_files: [alerts.yaml]
evaluation_interval: 1m
tests:
  - name: all is well
    interval: 1m
    input_series:
      - {series: 'up{job="muster",instance="m1"}', values: 1x90}
      - {series: 'etcd_server_has_leader{job="muster",instance="m1"}', values: 1x90}
      - {series: 'etcd_network_known_peers{job="muster",instance="m1",Local="1",Remote="1"}', values: 1x90}
      - {series: 'etcd_network_known_peers{job="muster",instance="m1",Local="1",Remote="2"}', values: 1x90}
      - {series: 'etcd_network_active_peers{job="muster",instance="m1",Local="1",Remote="2"}', values: 1x90}
      - {series: 'etcd_server_leader_changes_seen_total{job="muster",instance="m1"}', values: 0x20 1x70}
      - {series: 'etcd_disk_wal_fsync_duration_seconds_bucket{job="muster",instance="m1",le="0.008"}', values: 0+100x90}
      - {series: 'etcd_disk_wal_fsync_duration_seconds_bucket{job="muster",instance="m1",le="+Inf"}', values: 0+100x90}
      - {series: 'etcd_mvcc_db_total_size_in_use_in_bytes{job="muster",instance="m1"}', values: 50x90}
      - {series: 'etcd_server_quota_backend_bytes{job="muster",instance="m1"}', values: 100x90}
      - {series: 'muster_disk_free_bytes{job="muster",instance="m1"}', values: 50x90}
      - {series: 'muster_disk_size_bytes{job="muster",instance="m1"}', values: 100x90}
      - {series: 'etcd_server_proposals_failed_total{job="muster",instance="m1"}', values: 0x20 3x70}
      - {series: 'grpc_server_handled_total{job="muster",instance="m1",grpc_service="etcdserverpb.KV",grpc_method="Put",grpc_code="OK"}', values: 0+100x90}
      - {series: 'grpc_server_handled_total{job="muster",instance="m1",grpc_service="etcdserverpb.KV",grpc_method="Put",grpc_code="InvalidArgument"}', values: 0+100x90}
      - {series: 'muster_leases_suspect{job="muster",instance="m1"}', values: 0x90}
      - {series: 'muster_watch_fell_behind_total{job="muster",instance="m1"}', values: 0x20 2x70}
      - {series: 'muster_server_feature_level{job="muster",instance="m1"}', values: 3x90}
      - {series: 'muster_cluster_feature_level{job="muster",instance="m1"}', values: 2x20 3x70}
      - {series: 'process_open_fds{job="muster",instance="m1"}', values: 40x90}
      - {series: 'process_max_fds{job="muster",instance="m1"}', values: 65536x90}
      - {series: 'muster_dns_index_staleness_seconds{job="muster",instance="m1"}', values: 0.1x90}
    promql_expr_test:
      - {expr: ALERTS, eval_time: 80m, exp_samples: []}
  - name: others that Prometheus scrapes, and that aren't well
    interval: 1m
    input_series:
      - {series: 'up{job="muster",instance="10.0.0.1:2379"}', values: 1x90}
      # Services scraped as in docs/reference/http.md, under typical job names.
      - {series: 'up{job="services",instance="web-1",service="web"}', values: 0x90}
      - {series: 'up{job="muster",instance="web-1",service="web"}', values: 0x90}
      - {series: 'up{job="muster-services",instance="web-2",service="web"}', values: 1x90}
      - {series: 'process_open_fds{job="muster-services",instance="web-2",service="web"}', values: 99x90}
      - {series: 'process_max_fds{job="muster-services",instance="web-2",service="web"}', values: 100x90}
      - {series: 'grpc_server_handled_total{job="muster-services",instance="web-2",service="web",grpc_service="shop.Cart",grpc_method="Add",grpc_code="Internal"}', values: 0+100x90}
      # Kubernetes' own etcd
      - {series: 'up{job="kube-etcd",instance="10.0.0.9:2381"}', values: 0x90}
      - {series: 'etcd_server_has_leader{job="kube-etcd",instance="10.0.0.9:2381"}', values: 0x90}
      - {series: 'etcd_server_proposals_failed_total{job="kube-etcd",instance="10.0.0.9:2381"}', values: 0+60x90}
    promql_expr_test:
      - {expr: ALERTS, eval_time: 80m, exp_samples: []}
  - name: a member whose targets come from an operator, with a label for its Service
    interval: 1m
    input_series:
      - {series: 'up{job="muster-members",instance="10.0.0.1:2381",service="muster-members"}', values: 0x20}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 7m
        exp_samples: [{labels: '{alertname="MusterMemberDown"}', value: 1}]
  - name: MusterMemberDown
    interval: 1m
    input_series:
      - {series: 'up{job="muster",instance="m1"}', values: 1x5 0x10}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 7m
        exp_samples: [{labels: '{alertname="MusterMemberDown"}', value: 1}]
  - name: MusterNoLeader
    interval: 1m
    input_series:
      - {series: 'etcd_server_has_leader{job="muster",instance="m1"}', values: 1x5 0x10}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 7m
        exp_samples: [{labels: '{alertname="MusterNoLeader"}', value: 1}]
  - name: MusterMemberApart
    interval: 1m
    input_series:
      - {series: 'etcd_network_known_peers{job="muster",instance="m1",Local="1",Remote="1"}', values: 1x20}
      - {series: 'etcd_network_known_peers{job="muster",instance="m1",Local="1",Remote="2"}', values: 1x20}
      - {series: 'etcd_network_active_peers{job="muster",instance="m1",Local="1",Remote="2"}', values: 1x3 _x17}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 15m
        exp_samples: [{labels: '{alertname="MusterMemberApart"}', value: 1}]
  - name: MusterLeaderChanges
    interval: 1m
    input_series:
      - {series: 'etcd_server_leader_changes_seen_total{job="muster",instance="m1"}', values: 0+1x40}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 30m
        exp_samples: [{labels: '{alertname="MusterLeaderChanges"}', value: 1}]
  - name: MusterDiskSlow
    interval: 1m
    input_series:
      - {series: 'etcd_disk_wal_fsync_duration_seconds_bucket{job="muster",instance="m1",le="0.256"}', values: 0+10x40}
      - {series: 'etcd_disk_wal_fsync_duration_seconds_bucket{job="muster",instance="m1",le="0.512"}', values: 0+100x40}
      - {series: 'etcd_disk_wal_fsync_duration_seconds_bucket{job="muster",instance="m1",le="+Inf"}', values: 0+100x40}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 30m
        exp_samples: [{labels: '{alertname="MusterDiskSlow"}', value: 1}]
  - name: MusterSpaceLow
    interval: 1m
    input_series:
      - {series: 'etcd_mvcc_db_total_size_in_use_in_bytes{job="muster",instance="m1"}', values: 80x40}
      - {series: 'etcd_server_quota_backend_bytes{job="muster",instance="m1"}', values: 100x40}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 30m
        exp_samples: [{labels: '{alertname="MusterSpaceLow"}', value: 1}]
  - name: MusterSpaceGone
    interval: 1m
    input_series:
      - {series: 'etcd_mvcc_db_total_size_in_use_in_bytes{job="muster",instance="m1"}', values: 99x40}
      - {series: 'etcd_server_quota_backend_bytes{job="muster",instance="m1"}', values: 100x40}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 5m
        exp_samples: [{labels: '{alertname="MusterSpaceGone"}', value: 1}]
  - name: MusterPrefixQuotaLow
    interval: 1m
    input_series:
      - {series: 'muster_quota_used_bytes{job="muster",instance="m1",prefix="/a/"}', values: 95x40}
      - {series: 'muster_quota_limit_bytes{job="muster",instance="m1",prefix="/a/"}', values: 100x40}
      - {series: 'muster_quota_used_keys{job="muster",instance="m1",prefix="/b/"}', values: 10x40}
      - {series: 'muster_quota_limit_keys{job="muster",instance="m1",prefix="/b/"}', values: 10x40}
      - {series: 'muster_quota_used_keys{job="muster",instance="m1",prefix="/c/"}', values: 5x40}
      - {series: 'muster_quota_limit_keys{job="muster",instance="m1",prefix="/c/"}', values: 10x40}
      - {series: 'muster_quota_used_keys{job="muster",instance="m1",prefix="(hidden 4)"}', values: 10x40}
      - {series: 'muster_quota_limit_keys{job="muster",instance="m1",prefix="(hidden 4)"}', values: 10x40}
      - {series: 'muster_quota_used_keys{job="muster",instance="m1",prefix="(hidden 5)"}', values: 1x40}
      - {series: 'muster_quota_limit_keys{job="muster",instance="m1",prefix="(hidden 5)"}', values: 1000x40}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 30m
        exp_samples: [{labels: '{alertname="MusterPrefixQuotaLow"}', value: 3}]
  - name: MusterDiskFull
    interval: 1m
    input_series:
      - {series: 'muster_disk_free_bytes{job="muster",instance="m1"}', values: 5x40}
      - {series: 'muster_disk_size_bytes{job="muster",instance="m1"}', values: 100x40}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 30m
        exp_samples: [{labels: '{alertname="MusterDiskFull"}', value: 1}]
  - name: MusterDiverged
    interval: 1m
    input_series:
      - {series: 'muster_server_diverged{job="muster",instance="m1",Member="2"}', values: _x5 1x10}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 7m
        exp_samples: [{labels: '{alertname="MusterDiverged"}', value: 1}]
  - name: MusterProposalsFail
    interval: 1m
    input_series:
      - {series: 'etcd_server_proposals_failed_total{job="muster",instance="m1"}', values: 0+60x40}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 30m
        exp_samples: [{labels: '{alertname="MusterProposalsFail"}', value: 1}]
  - name: MusterRequestsFail
    interval: 1m
    input_series:
      - {series: 'grpc_server_handled_total{job="muster",instance="m1",grpc_service="etcdserverpb.KV",grpc_method="Put",grpc_code="OK"}', values: 0+100x40}
      - {series: 'grpc_server_handled_total{job="muster",instance="m1",grpc_service="etcdserverpb.KV",grpc_method="Put",grpc_code="Unavailable"}', values: 0+10x40}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 30m
        exp_samples: [{labels: '{alertname="MusterRequestsFail"}', value: 1}]
  - name: MusterOverloaded
    interval: 1m
    input_series:
      - {series: 'muster_server_overloaded{job="muster",instance="m1"}', values: 0x5 1x10}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 10m
        exp_samples: [{labels: '{alertname="MusterOverloaded"}', value: 1}]
  - name: MusterLeasesSuspect
    interval: 1m
    input_series:
      - {series: 'muster_leases_suspect{job="muster",instance="m1"}', values: 0x5 300x10}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 10m
        exp_samples: [{labels: '{alertname="MusterLeasesSuspect"}', value: 1}]
  - name: MusterWatchersBehind
    interval: 1m
    input_series:
      - {series: 'muster_watch_fell_behind_total{job="muster",instance="m1"}', values: 0+5x40}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 30m
        exp_samples: [{labels: '{alertname="MusterWatchersBehind"}', value: 1}]
  - name: MusterUpgradeUnfinished
    interval: 1m
    input_series:
      - {series: 'muster_server_feature_level{job="muster",instance="m1"}', values: 3x90}
      - {series: 'muster_server_feature_level{job="muster",instance="m2"}', values: 2x90}
      - {series: 'muster_cluster_feature_level{job="muster",instance="m1"}', values: 2x90}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 80m
        exp_samples: [{labels: '{alertname="MusterUpgradeUnfinished"}', value: 1}]
  - name: MusterFilesLow
    interval: 1m
    input_series:
      - {series: 'process_open_fds{job="muster",instance="m1"}', values: 90x40}
      - {series: 'process_max_fds{job="muster",instance="m1"}', values: 100x40}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 30m
        exp_samples: [{labels: '{alertname="MusterFilesLow"}', value: 1}]
  - name: MusterDNSStale
    interval: 1m
    input_series:
      - {series: 'muster_dns_index_staleness_seconds{job="muster",instance="m1"}', values: 0+60x40}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 30m
        exp_samples: [{labels: '{alertname="MusterDNSStale"}', value: 1}]
  - name: MusterLinkStale
    interval: 1m
    input_series:
      - {series: 'muster_link_age_seconds{job="muster",instance="m1",dc="eu",copy="registry"}', values: 0+60x40}
      - {series: 'muster_link_age_seconds{job="muster",instance="m1",dc="ap",copy="registry"}', values: 0x40}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 30m
        exp_samples: [{labels: '{alertname="MusterLinkStale"}', value: 1}]
  - name: MusterLinkDeletesHeld
    interval: 1m
    input_series:
      - {series: 'muster_link_deletes_held{job="muster",instance="m1",dc="eu",copy="registry"}', values: 1x40}
      - {series: 'muster_link_deletes_held{job="muster",instance="m1",dc="ap",copy="registry"}', values: 0x40}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 30m
        exp_samples: [{labels: '{alertname="MusterLinkDeletesHeld"}', value: 1}]
  - name: MusterSpaceLow ignores the history of m1, which auto compacts
    interval: 1m
    input_series:
      - {series: 'etcd_mvcc_db_total_size_in_use_in_bytes{job="muster",instance="m1"}', values: 85x40}
      - {series: 'etcd_server_quota_backend_bytes{job="muster",instance="m1"}', values: 100x40}
      - {series: 'muster_mvcc_history_bytes{job="muster",instance="m1"}', values: 30x40}
      - {series: 'muster_server_auto_compaction{job="muster",instance="m1",retention="auto"}', values: 1x40}
      - {series: 'etcd_mvcc_db_total_size_in_use_in_bytes{job="muster",instance="m2"}', values: 85x40}
      - {series: 'etcd_server_quota_backend_bytes{job="muster",instance="m2"}', values: 100x40}
      - {series: 'muster_mvcc_history_bytes{job="muster",instance="m2"}', values: 5x40}
      - {series: 'muster_server_auto_compaction{job="muster",instance="m2",retention="auto"}', values: 1x40}
      - {series: 'etcd_mvcc_db_total_size_in_use_in_bytes{job="muster",instance="m3"}', values: 85x40}
      - {series: 'etcd_server_quota_backend_bytes{job="muster",instance="m3"}', values: 100x40}
      - {series: 'muster_mvcc_history_bytes{job="muster",instance="m3"}', values: 30x40}
      - {series: 'muster_server_auto_compaction{job="muster",instance="m3",retention="0"}', values: 1x40}
      - {series: 'etcd_mvcc_db_total_size_in_use_in_bytes{job="muster",instance="m4"}', values: 85x40}
      - {series: 'etcd_server_quota_backend_bytes{job="muster",instance="m4"}', values: 100x40}
      - {series: 'muster_mvcc_history_bytes{job="muster",instance="m4"}', values: 30x40}
      - {series: 'muster_server_auto_compaction{job="muster",instance="m4",retention="1h0m0s"}', values: 1x40}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 30m
        exp_samples: [{labels: '{alertname="MusterSpaceLow"}', value: 3}]
  - name: MusterMemoryLow ignores a full store that fits, and history under auto
    interval: 1m
    input_series:
      - {series: 'muster_server_memory_used_bytes{job="muster",instance="clients"}', values: 80x40}
      - {series: 'muster_server_memory_limit_bytes{job="muster",instance="clients"}', values: 100x40}
      - {series: 'muster_server_memory_full{job="muster",instance="refusing"}', values: 1x40}
      - {series: 'muster_server_memory_full{job="muster",instance="full"}', values: 0x40}
      - {series: 'muster_server_memory_used_bytes{job="muster",instance="full"}', values: 70x40}
      - {series: 'muster_server_memory_limit_bytes{job="muster",instance="full"}', values: 100x40}
      - {series: 'etcd_mvcc_db_total_size_in_use_in_bytes{job="muster",instance="full"}', values: 34x40}
      - {series: 'muster_server_store_capacity_bytes{job="muster",instance="full"}', values: 32x40}
      - {series: 'etcd_mvcc_db_total_size_in_use_in_bytes{job="muster",instance="auto"}', values: 120x40}
      - {series: 'muster_mvcc_history_bytes{job="muster",instance="auto"}', values: 20x40}
      - {series: 'muster_server_store_capacity_bytes{job="muster",instance="auto"}', values: 100x40}
      - {series: 'muster_server_auto_compaction{job="muster",instance="auto",retention="auto"}', values: 1x40}
      - {series: 'etcd_mvcc_db_total_size_in_use_in_bytes{job="muster",instance="live"}', values: 120x40}
      - {series: 'muster_mvcc_history_bytes{job="muster",instance="live"}', values: 5x40}
      - {series: 'muster_server_store_capacity_bytes{job="muster",instance="live"}', values: 100x40}
      - {series: 'muster_server_auto_compaction{job="muster",instance="live",retention="auto"}', values: 1x40}
      - {series: 'etcd_mvcc_db_total_size_in_use_in_bytes{job="muster",instance="hourly"}', values: 120x40}
      - {series: 'muster_mvcc_history_bytes{job="muster",instance="hourly"}', values: 20x40}
      - {series: 'muster_server_store_capacity_bytes{job="muster",instance="hourly"}', values: 100x40}
      - {series: 'muster_server_auto_compaction{job="muster",instance="hourly",retention="1h0m0s"}', values: 1x40}
    promql_expr_test:
      - expr: count by (alertname, instance) (ALERTS{alertstate="firing"})
        eval_time: 30m
        exp_samples:
          - {labels: '{alertname="MusterMemoryLow",instance="clients"}', value: 1}
          - {labels: '{alertname="MusterMemoryLow",instance="refusing"}', value: 1}
          - {labels: '{alertname="MusterMemoryLow",instance="live"}', value: 1}
          - {labels: '{alertname="MusterMemoryLow",instance="hourly"}', value: 1}
  - name: MusterHistoryUncompacted uses the smaller limit, and ignores stores that are compacted
    interval: 1m
    input_series:
      - {series: 'etcd_mvcc_db_total_size_in_use_in_bytes{job="muster",instance="memory"}', values: 60x40}
      - {series: 'muster_mvcc_history_bytes{job="muster",instance="memory"}', values: 50x40}
      - {series: 'muster_server_store_capacity_bytes{job="muster",instance="memory"}', values: 100x40}
      - {series: 'etcd_server_quota_backend_bytes{job="muster",instance="memory"}', values: 900x40}
      - {series: 'muster_server_auto_compaction{job="muster",instance="memory",retention="0"}', values: 1x40}
      - {series: 'etcd_debugging_mvcc_compact_revision{job="muster",instance="memory"}', values: 7x40}
      - {series: 'etcd_mvcc_db_total_size_in_use_in_bytes{job="muster",instance="quota"}', values: 60x40}
      - {series: 'muster_mvcc_history_bytes{job="muster",instance="quota"}', values: 50x40}
      - {series: 'muster_server_store_capacity_bytes{job="muster",instance="quota"}', values: 900x40}
      - {series: 'etcd_server_quota_backend_bytes{job="muster",instance="quota"}', values: 100x40}
      - {series: 'muster_server_auto_compaction{job="muster",instance="quota",retention="0"}', values: 1x40}
      - {series: 'etcd_mvcc_db_total_size_in_use_in_bytes{job="muster",instance="kube"}', values: 60x40}
      - {series: 'muster_mvcc_history_bytes{job="muster",instance="kube"}', values: 50x40}
      - {series: 'etcd_server_quota_backend_bytes{job="muster",instance="kube"}', values: 100x40}
      - {series: 'muster_server_auto_compaction{job="muster",instance="kube",retention="0"}', values: 1x40}
      - {series: 'etcd_debugging_mvcc_compact_revision{job="muster",instance="kube"}', values: 7+1x40}
      - {series: 'etcd_mvcc_db_total_size_in_use_in_bytes{job="muster",instance="hourly"}', values: 60x40}
      - {series: 'muster_mvcc_history_bytes{job="muster",instance="hourly"}', values: 50x40}
      - {series: 'etcd_server_quota_backend_bytes{job="muster",instance="hourly"}', values: 100x40}
      - {series: 'muster_server_auto_compaction{job="muster",instance="hourly",retention="1h0m0s"}', values: 1x40}
      - {series: 'etcd_mvcc_db_total_size_in_use_in_bytes{job="muster",instance="live"}', values: 60x40}
      - {series: 'muster_mvcc_history_bytes{job="muster",instance="live"}', values: 20x40}
      - {series: 'etcd_server_quota_backend_bytes{job="muster",instance="live"}', values: 100x40}
      - {series: 'muster_server_auto_compaction{job="muster",instance="live",retention="0"}', values: 1x40}
    promql_expr_test:
      - expr: count by (alertname, instance) (ALERTS{alertstate="firing"})
        eval_time: 30m
        exp_samples:
          - {labels: '{alertname="MusterHistoryUncompacted",instance="memory"}', value: 1}
          - {labels: '{alertname="MusterHistoryUncompacted",instance="quota"}', value: 1}
  - name: MusterLinkKeysHeld
    interval: 1m
    input_series:
      - {series: 'muster_link_held_keys{job="muster",instance="m1",dc="eu",copy="keys /eu/"}', values: 2x40}
      - {series: 'muster_link_held_keys{job="muster",instance="m1",dc="ap",copy="keys /ap/"}', values: 0x40}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 30m
        exp_samples: [{labels: '{alertname="MusterLinkKeysHeld"}', value: 1}]
  - name: MusterLinkKeysSkipped
    interval: 1m
    input_series:
      - {series: 'muster_link_skipped_keys{job="muster",instance="m1",dc="eu",copy="registry"}', values: 2x40}
      - {series: 'muster_link_skipped_keys{job="muster",instance="m1",dc="ap",copy="registry"}', values: 0x40}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 30m
        exp_samples: [{labels: '{alertname="MusterLinkKeysSkipped"}', value: 1}]
  - name: MusterAgentProblem
    interval: 1m
    input_series:
      - {series: 'muster_agent_problems{job="agents",instance="h1",part="cluster"}', values: 1x40}
      - {series: 'muster_agent_problems{job="agents",instance="h1",part="services"}', values: 1x40}
      - {series: 'muster_agent_problems{job="agents",instance="h1",part="dns"}', values: 0x40}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 30m
        exp_samples: [{labels: '{alertname="MusterAgentProblem"}', value: 1}]
  - name: MusterServiceDown fires once for all members and kinds
    interval: 1m
    input_series:
      - {series: 'etcd_server_has_leader{job="muster",instance="m1"}', values: 1x40}
      - {series: 'etcd_server_has_leader{job="muster",instance="m2"}', values: 1x40}
      - {series: 'muster_problems{job="muster",instance="m1",kind="service_down",severity="critical"}', values: 2x40}
      - {series: 'muster_problems{job="muster",instance="m2",kind="service_down",severity="critical"}', values: 2x40}
      - {series: 'muster_problems{job="muster",instance="m1",kind="host_lost",severity="critical"}', values: 1x40}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 30m
        exp_samples: [{labels: '{alertname="MusterServiceDown"}', value: 1}]
  - name: problems that other alerts cover
    interval: 1m
    input_series:
      - {series: 'etcd_server_has_leader{job="muster",instance="m1"}', values: 1x40}
      - {series: 'etcd_server_has_leader{job="muster",instance="m2"}', values: 0x40}
      - {series: 'muster_problems{job="muster",instance="m2",kind="cluster",severity="critical"}', values: 1x40}
      - {series: 'muster_problems{job="muster",instance="m1",kind="link_stale",severity="warning"}', values: 1x40}
      - {series: 'muster_problems{job="muster",instance="m1",kind="agent_stuck",severity="warning"}', values: 1x40}
      - {series: 'muster_agent_problems{job="agents",instance="h1",part="dns"}', values: 1x40}
      - {series: 'muster_problems{job="muster",instance="m2",kind="service_down",severity="critical"}', values: 1x40}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 30m
        exp_samples: [{labels: '{alertname="MusterNoLeader"}', value: 1}, {labels: '{alertname="MusterAgentProblem"}', value: 1}]
  - name: MusterProblemPersists
    interval: 1m
    input_series:
      - {series: 'etcd_server_has_leader{job="muster",instance="m1"}', values: 1x40}
      - {series: 'muster_problems{job="muster",instance="m1",kind="host_lost",severity="warning"}', values: 1x40}
      - {series: 'muster_problems{job="muster",instance="m1",kind="agent_stuck",severity="warning"}', values: 1x40}
      - {series: 'muster_problems{job="muster",instance="m1",kind="dead_letters",severity="warning"}', values: 0x40}
      - {series: 'muster_problems{job="muster",instance="m1",kind="service_degraded",severity="warning"}', values: 0x25 1x15}
    promql_expr_test:
      - expr: count by (alertname, kind) (ALERTS{alertstate="firing"})
        eval_time: 30m
        exp_samples: [{labels: '{alertname="MusterProblemPersists",kind="host_lost"}', value: 1}, {labels: '{alertname="MusterProblemPersists",kind="agent_stuck"}', value: 1}]
  - name: MusterBackupLate and MusterBackupUnverified
    interval: 1m
    input_series:
      - {series: 'etcd_server_has_leader{job="muster",instance="m1"}', values: 1x60}
      - {series: 'etcd_server_has_leader{job="muster",instance="m2"}', values: 0x60}
      # a short outage, and then a long one
      - {series: 'muster_problems{job="muster",instance="m1",kind="backup_late",severity="warning"}', values: 1x3 0x15 1x40}
      - {series: 'muster_problems{job="muster",instance="m1",kind="backup_unverified",severity="warning"}', values: 1x60}
      # the outdated view of a member without a leader
      - {series: 'muster_problems{job="muster",instance="m2",kind="backup_late",severity="warning"}', values: 1x60}
    promql_expr_test:
      - expr: count_over_time(ALERTS{alertstate="firing",alertname!="MusterNoLeader"}[20m])
        eval_time: 20m
        exp_samples: []
      - expr: count by (alertname) (ALERTS{alertstate="firing",alertname!="MusterNoLeader"})
        eval_time: 40m
        exp_samples: [{labels: '{alertname="MusterBackupLate"}', value: 1}, {labels: '{alertname="MusterBackupUnverified"}', value: 1}]
  # The tests begin at the Unix epoch, so a certificate that is already valid has a negative start.
  - name: certificates and renewals in normal life
    interval: 1m
    input_series:
      # manual, with 15 of 365 days left
      - {series: 'muster_certificate_start_timestamp_seconds{job="any",instance="a",use="server"}', values: '-30240000x90'}
      - {series: 'muster_certificate_expiry_timestamp_seconds{job="any",instance="a",use="server"}', values: '1296000x90'}
      # managed, with 13 of 30 days left, which is the least before a renewal
      - {series: 'muster_certificate_start_timestamp_seconds{job="any",instance="b",use="client"}', values: '-1468800x90'}
      - {series: 'muster_certificate_expiry_timestamp_seconds{job="any",instance="b",use="client"}', values: '1123200x90'}
      # managed, with 25 of 60 minutes left at the evaluation
      - {series: 'muster_certificate_start_timestamp_seconds{job="any",instance="c",use="client"}', values: '1500x90'}
      - {series: 'muster_certificate_expiry_timestamp_seconds{job="any",instance="c",use="client"}', values: '5100x90'}
      # a CA with 31 days of ten years left
      - {series: 'muster_certificate_start_timestamp_seconds{job="any",instance="a",use="ca"}', values: '-312681600x90'}
      - {series: 'muster_certificate_expiry_timestamp_seconds{job="any",instance="a",use="ca"}', values: '2678400x90'}
      # renewals that failed during a short outage
      - {series: 'muster_certificate_renewal_failures_total{job="any",instance="b"}', values: 0x30 0+2x10 20x50}
    promql_expr_test:
      - expr: count_over_time(ALERTS{alertstate="firing"}[1h])
        eval_time: 60m
        exp_samples: []
  - name: MusterCertificateExpiring
    interval: 1m
    input_series:
      # manual, with 13 of 365 days left
      - {series: 'muster_certificate_start_timestamp_seconds{job="any",instance="a",use="server"}', values: '-30412800x90'}
      - {series: 'muster_certificate_expiry_timestamp_seconds{job="any",instance="a",use="server"}', values: '1123200x90'}
      # managed, with 5 of 30 days left
      - {series: 'muster_certificate_start_timestamp_seconds{job="any",instance="b",use="client"}', values: '-2160000x90'}
      - {series: 'muster_certificate_expiry_timestamp_seconds{job="any",instance="b",use="client"}', values: '432000x90'}
      # managed, with 5 of 60 minutes left at the evaluation
      - {series: 'muster_certificate_start_timestamp_seconds{job="any",instance="c",use="client"}', values: '300x90'}
      - {series: 'muster_certificate_expiry_timestamp_seconds{job="any",instance="c",use="client"}', values: '3900x90'}
      # expired
      - {series: 'muster_certificate_start_timestamp_seconds{job="any",instance="d",use="peer"}', values: '-31622400x90'}
      - {series: 'muster_certificate_expiry_timestamp_seconds{job="any",instance="d",use="peer"}', values: '-86400x90'}
      # a CA with 29 days of ten years left
      - {series: 'muster_certificate_start_timestamp_seconds{job="any",instance="e",use="peer-ca"}', values: '-312854400x90'}
      - {series: 'muster_certificate_expiry_timestamp_seconds{job="any",instance="e",use="peer-ca"}', values: '2505600x90'}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 60m
        exp_samples: [{labels: '{alertname="MusterCertificateExpiring"}', value: 5}]
  - name: MusterRenewalFailing, with an attempt every five minutes
    interval: 1m
    input_series:
      - {series: 'muster_certificate_renewal_failures_total{job="agents",instance="h1"}', values: 0x4 1x4 2x4 3x4 4x4 5x4 6x4 7x4 8x4}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 40m
        exp_samples: [{labels: '{alertname="MusterRenewalFailing"}', value: 1}]
  - name: MusterProblemPersists for an unfinished rotation
    interval: 1m
    input_series:
      - {series: 'etcd_server_has_leader{job="muster",instance="m1"}', values: 1x40}
      - {series: 'muster_problems{job="muster",instance="m1",kind="certificate",severity="warning"}', values: 1x40}
    promql_expr_test:
      - expr: count by (alertname, kind) (ALERTS{alertstate="firing"})
        eval_time: 30m
        exp_samples: [{labels: '{alertname="MusterProblemPersists",kind="certificate"}', value: 1}]
  - name: MusterServiceDown fires once for each named service
    interval: 15s
    input_series:
      - {series: 'etcd_server_has_leader{job="muster",instance="m1"}', values: 1x60}
      - {series: 'etcd_server_has_leader{job="muster",instance="m2"}', values: 1x60}
      - {series: 'muster_service_down{job="muster",instance="m1",namespace="default",service="pay",team="shop"}', values: 1x60}
      - {series: 'muster_service_down{job="muster",instance="m2",namespace="default",service="pay",team="shop"}', values: 1x60}
      - {series: 'muster_service_down{job="muster",instance="m1",namespace="default",service="cart",team="shop"}', values: 0x4 1x50}
      - {series: 'muster_service_down{job="muster",instance="m1",namespace="default",service="over",team="shop"}', values: 0 1x8 0x50}
      - {series: 'muster_problems{job="muster",instance="m1",kind="service_down",severity="critical"}', values: 2x60}
    promql_expr_test:
      - expr: count by (alertname, service, team) (ALERTS{alertstate="firing"})
        eval_time: 4m
        exp_samples:
          - {labels: '{alertname="MusterServiceDown",service="pay",team="shop"}', value: 1}
          - {labels: '{alertname="MusterServiceDown",service="cart",team="shop"}', value: 1}
  - name: MusterServiceDown names a mistyped check
    interval: 15s
    input_series:
      - {series: 'etcd_server_has_leader{job="muster",instance="m1"}', values: 1x20}
      - {series: 'muster_service_down{job="muster",instance="m1",namespace="default",service="pay"}', values: 1x20}
      - {series: 'muster_service_check_mistyped{job="muster",instance="m1",namespace="default",service="pay",check="ready"}', values: 1x20}
      - {series: 'muster_service_check_mistyped{job="muster",instance="m1",namespace="default",service="cart",check="http"}', values: 1x20}
    alert_rule_test:
      - alertname: MusterServiceDown
        eval_time: 2m
        exp_alerts:
          - exp_labels: {job: muster, namespace: default, service: pay, severity: critical}
            exp_annotations:
              summary: pay has no healthy instance in muster
              description: Its check ready seems to be mistyped. Run muster ctl doctor to see the causes and the fixes.
              runbook_url: https://github.com/musterhq/muster/blob/main/docs/operate/alerts.md#musterservicedown
  - name: MusterServiceUnstable
    interval: 15s
    input_series:
      - {series: 'etcd_server_has_leader{job="muster",instance="m1"}', values: 1x60}
      - {series: 'muster_service_down{job="muster",instance="m1",namespace="default",service="pay",team="shop"}', values: 0 1 1 1 1 0 0 0 0 1 1 1 1 0 0 0 0 0}
    promql_expr_test:
      - expr: count by (alertname, service, team) (ALERTS{alertstate="firing"})
        eval_time: 4m
        exp_samples:
          - {labels: '{alertname="MusterServiceUnstable",service="pay",team="shop"}', value: 1}
  - name: a new service is unstable only if an old one would be
    interval: 15s
    input_series: # the recorded series, because this file evaluates the rules only once a minute
      - {series: 'service:muster_service_down:max{job="muster",service="restarted"}', values: _x3 0 1 0 0 1 0x20}
      - {series: 'service:muster_service_down:max{job="muster",service="looping"}', values: _x4 0 1 0 1 0 1 0 1 0 1 0 1 0 1 0 1}
    promql_expr_test:
      - expr: count by (alertname, service) (max_over_time(ALERTS{alertstate="firing"}[5m]))
        eval_time: 5m
        exp_samples:
          - {labels: '{alertname="MusterServiceUnstable",service="looping"}', value: 1}
  - name: MusterScrapeLoginFails
    interval: 15s
    input_series:
      - {series: 'muster_scrape_login_failed{job="muster",instance="m1"}', values: 1x60}
    promql_expr_test:
      - expr: count by (alertname, service, team) (ALERTS{alertstate="firing"})
        eval_time: 12m
        exp_samples:
          - {labels: '{alertname="MusterScrapeLoginFails"}', value: 1}
  - name: MusterProblemCritical needs no login
    interval: 1m
    input_series:
      - {series: 'etcd_server_has_leader{job="muster",instance="m1"}', values: 1x15}
      - {series: 'muster_problems{job="muster",instance="m1",kind="cluster",severity="critical"}', values: 1x15}
      - {series: 'muster_problems{job="muster",instance="m1",kind="quota",severity="critical"}', values: 1x15}
      - {series: 'muster_problems{job="muster",instance="m1",kind="link_stale",severity="critical"}', values: 1x15}
      - {series: 'muster_problems{job="muster",instance="m1",kind="certificate",severity="critical"}', values: 0x15}
    promql_expr_test:
      - expr: count by (alertname, kind) (ALERTS{alertstate="firing",severity="critical"})
        eval_time: 5m
        exp_samples:
          - {labels: '{alertname="MusterProblemCritical",kind="cluster"}', value: 1}
          - {labels: '{alertname="MusterProblemCritical",kind="quota"}', value: 1}
          - {labels: '{alertname="MusterProblemCritical",kind="link_stale"}', value: 1}
  - name: a cause that has its own alert pages once
    interval: 1m
    input_series:
      - {series: 'etcd_server_has_leader{job="muster",instance="m1"}', values: 1x15}
      - {series: 'muster_problems{job="muster",instance="m1",kind="cluster",severity="critical"}', values: 2x15}
      - {series: 'muster_problems{job="muster",instance="m1",kind="quota",severity="critical"}', values: 1x15}
      - {series: 'muster_server_diverged{job="muster",instance="m1",Member="3"}', values: 1x15}
      - {series: 'muster_leases_suspect{job="muster",instance="m1"}', values: 60x15}
      - {series: 'etcd_mvcc_db_total_size_in_use_in_bytes{job="muster",instance="m1"}', values: 99x15}
      - {series: 'etcd_server_quota_backend_bytes{job="muster",instance="m1"}', values: 100x15}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing",severity="critical"})
        eval_time: 5m
        exp_samples:
          - {labels: '{alertname="MusterDiverged"}', value: 1}
          - {labels: '{alertname="MusterServiceDown"}', value: 1}
          - {labels: '{alertname="MusterSpaceGone"}', value: 1}
  - name: such a cause hides no other
    interval: 1m
    input_series:
      - {series: 'etcd_server_has_leader{job="muster",instance="m1"}', values: 1x15}
      - {series: 'muster_problems{job="muster",instance="m1",kind="cluster",severity="critical"}', values: 2x15}
      - {series: 'muster_server_diverged{job="muster",instance="m1",Member="3"}', values: 1x15}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing",severity="critical"})
        eval_time: 5m
        exp_samples:
          - {labels: '{alertname="MusterDiverged"}', value: 1}
          - {labels: '{alertname="MusterProblemCritical"}', value: 1}
  - name: a service's team replaces the target's
    interval: 1m
    input_series:
      - {series: 'etcd_server_has_leader{job="muster",instance="m1"}', values: 1x15}
      - {series: 'muster_service_down{job="muster",instance="m1",service="pay",team="platform",exported_team="shop"}', values: 1x15}
      - {series: 'muster_service_down{job="muster",instance="m1",service="web",team="platform"}', values: 1x15}
    promql_expr_test:
      - expr: count by (alertname, service, team) (ALERTS{alertstate="firing",severity="critical"})
        eval_time: 5m
        exp_samples:
          - {labels: '{alertname="MusterServiceDown",service="pay",team="shop"}', value: 1}
          - {labels: '{alertname="MusterServiceDown",service="web",team="platform"}', value: 1}
  - name: MusterProblemPersists for failing checkpoints
    interval: 1m
    input_series:
      - {series: 'etcd_server_has_leader{job="muster",instance="m1"}', values: 1x15}
      - {series: 'muster_problem{job="muster",instance="m1",kind="cluster",severity="warning",subject="checkpoint_failing/m1"}', values: 1x15}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing",severity="warning"})
        eval_time: 12m
        exp_samples:
          - {labels: '{alertname="MusterProblemPersists"}', value: 1}
