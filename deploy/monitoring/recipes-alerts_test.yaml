# Checks that each optional alert fires under its condition, and that none fires for healthy work.
# promtool test rules recipes-alerts_test.yaml
rule_files: [recipes-alerts.yaml]
evaluation_interval: 1m
tests:
  - name: all is well
    interval: 1m
    input_series:
      - {series: 'etcd_server_has_leader{job="muster",instance="m1"}', values: 1x30}
      - {series: 'muster_queue_consumers{job="muster",instance="m1",queue="busy"}', values: 4x30}
      - {series: 'muster_queue_oldest_seconds{job="muster",instance="m1",queue="busy",state="ready"}', values: 900x30}
      - {series: 'muster_queue_oldest_seconds{job="muster",instance="m1",queue="busy",state="claimed"}', values: 60x30}
      - {series: 'muster_queue_consumers{job="muster",instance="m1",queue="polled"}', values: 0x30}
      - {series: 'muster_queue_oldest_seconds{job="muster",instance="m1",queue="polled",state="ready"}', values: 5x30}
      - {series: 'muster_queue_consumers{job="muster",instance="m1",queue="delayed"}', values: 0x30}
      - {series: 'muster_queue_items{job="muster",instance="m1",queue="delayed",state="delayed"}', values: 1x30}
      - {series: 'muster_topic_messages{job="muster",instance="m1",topic="orders"}', values: 100x30}
      - {series: 'muster_topic_cursor_lag{job="muster",instance="m1",topic="orders",cursor="tax"}', values: 100x30}
      - {series: 'muster_lock_held_seconds{job="muster",instance="m1",lock="boss",kind="election"}', values: 900000x30}
      - {series: 'muster_lock_waiters{job="muster",instance="m1",lock="boss"}', values: 2x30}
      - {series: 'muster_lock_held_seconds{job="muster",instance="m1",lock="alone",kind="lock"}', values: 900000x30}
      - {series: 'muster_lock_waiters{job="muster",instance="m1",lock="alone"}', values: 0x30}
      - {series: 'muster_lock_held_seconds{job="muster",instance="m1",lock="young",kind="lock"}', values: 3600x30}
      - {series: 'muster_lock_waiters{job="muster",instance="m1",lock="young"}', values: 5x30}
      # m2 is cut off, so everything seems to stall there.
      - {series: 'etcd_server_has_leader{job="muster",instance="m2"}', values: 0x30}
      - {series: 'muster_queue_consumers{job="muster",instance="m2",queue="busy"}', values: 0x30}
      - {series: 'muster_queue_oldest_seconds{job="muster",instance="m2",queue="busy",state="ready"}', values: 9000x30}
      - {series: 'muster_topic_messages{job="muster",instance="m2",topic="orders"}', values: 100x30}
      - {series: 'muster_topic_cursor_lag{job="muster",instance="m2",topic="orders",cursor="tax"}', values: 101x30}
      - {series: 'muster_lock_held_seconds{job="muster",instance="m2",lock="young",kind="lock"}', values: 900000x30}
      - {series: 'muster_lock_waiters{job="muster",instance="m2",lock="young"}', values: 5x30}
    promql_expr_test:
      - {expr: ALERTS, eval_time: 30m, exp_samples: []}

  - name: work has stalled
    interval: 1m
    input_series:
      - {series: 'etcd_server_has_leader{job="muster",instance="m1"}', values: 1x30}
      - {series: 'muster_queue_consumers{job="muster",instance="m1",queue="mail"}', values: 0x30}
      - {series: 'muster_queue_oldest_seconds{job="muster",instance="m1",queue="mail",state="ready"}', values: 0+60x30}
      - {series: 'muster_queue_consumers{job="muster",instance="m1",queue="pdf"}', values: 1x30}
      - {series: 'muster_queue_oldest_seconds{job="muster",instance="m1",queue="pdf",state="ready"}', values: 4000x30}
      - {series: 'muster_queue_oldest_seconds{job="muster",instance="m1",queue="pdf",state="claimed"}', values: 4000x30}
      - {series: 'muster_topic_messages{job="muster",instance="m1",topic="orders"}', values: 100x30}
      - {series: 'muster_topic_cursor_lag{job="muster",instance="m1",topic="orders",cursor="tax"}', values: 101x30}
      - {series: 'muster_topic_cursor_lag{job="muster",instance="m1",topic="orders",cursor="mail"}', values: 0x30}
      - {series: 'muster_lock_held_seconds{job="muster",instance="m1",lock="deploy",kind="lock"}', values: 90000x30}
      - {series: 'muster_lock_waiters{job="muster",instance="m1",lock="deploy"}', values: 1x30}
    promql_expr_test:
      - {expr: 'ALERTS{alertstate="firing"}', eval_time: 4m, exp_samples: []}
      - expr: count by (queue) (ALERTS{alertname="MusterQueueUnattended",alertstate="firing"})
        eval_time: 20m
        exp_samples: [{labels: '{queue="mail"}', value: 1}]
      - expr: count by (queue, state) (ALERTS{alertname="MusterQueueSlow",alertstate="firing"})
        eval_time: 20m
        exp_samples:
          - {labels: '{queue="pdf",state="ready"}', value: 1}
          - {labels: '{queue="pdf",state="claimed"}', value: 1}
      - expr: count by (topic, cursor) (ALERTS{alertname="MusterCursorOvertaken",alertstate="firing"})
        eval_time: 20m
        exp_samples: [{labels: '{topic="orders",cursor="tax"}', value: 1}]
      - expr: count by (lock) (ALERTS{alertname="MusterLockStuck",alertstate="firing"})
        eval_time: 20m
        exp_samples: [{labels: '{lock="deploy"}', value: 1}]

  - name: a cron job hangs
    interval: 1m
    input_series:
      - {series: 'etcd_server_has_leader{job="muster",instance="m1"}', values: 1x120}
      - {series: 'muster_lock_held_seconds{job="muster",instance="m1",lock="hung",kind="lock"}', values: 18000+60x120}
      - {series: 'muster_lock_waiters{job="muster",instance="m1",lock="hung"}', values: 0x120}
      - {series: 'muster_lock_job_seconds{job="muster",instance="m1",lock="hung"}', values: 18000+60x120}
      # A job that takes five hours, and a daemon.
      - {series: 'muster_lock_held_seconds{job="muster",instance="m1",lock="long",kind="lock"}', values: 14400+60x60 stale}
      - {series: 'muster_lock_waiters{job="muster",instance="m1",lock="long"}', values: 0x60 stale}
      - {series: 'muster_lock_job_seconds{job="muster",instance="m1",lock="long"}', values: 14400+60x60 stale}
      - {series: 'muster_lock_held_seconds{job="muster",instance="m1",lock="daemon",kind="lock"}', values: 900000+60x120}
      - {series: 'muster_lock_waiters{job="muster",instance="m1",lock="daemon"}', values: 0x120}
      # m2 is cut off.
      - {series: 'etcd_server_has_leader{job="muster",instance="m2"}', values: 0x120}
      - {series: 'muster_lock_job_seconds{job="muster",instance="m2",lock="long"}', values: 30000+60x120}
    promql_expr_test:
      - {expr: 'ALERTS{alertstate="firing"}', eval_time: 70m, exp_samples: []}
      # Nothing else has fired at any time.
      - expr: count by (alertname, lock) (last_over_time(ALERTS{alertstate="firing"}[2h]))
        eval_time: 2h
        exp_samples: [{labels: '{alertname="MusterCronJobStuck",lock="hung"}', value: 1}]
      - expr: count(ALERTS{alertname="MusterCronJobStuck",alertstate="firing"})
        eval_time: 2h
        exp_samples: [{labels: '{}', value: 1}]

  - name: a cursor stops
    interval: 1m
    input_series:
      - {series: 'etcd_server_has_leader{job="muster",instance="m1"}', values: 1x120}
      # This subscriber died before its first message, and nothing more is published.
      - {series: 'muster_topic_cursor_lag{job="muster",instance="m1",topic="t",cursor="dead"}', values: 1x120}
      - {series: 'muster_topic_cursor_position{job="muster",instance="m1",topic="t",cursor="dead"}', values: 0x120}
      # This one keeps a constant distance.
      - {series: 'muster_topic_cursor_lag{job="muster",instance="m1",topic="t",cursor="busy"}', values: 500x120}
      - {series: 'muster_topic_cursor_position{job="muster",instance="m1",topic="t",cursor="busy"}', values: 0+100x120}
      - {series: 'muster_topic_cursor_lag{job="muster",instance="m1",topic="t",cursor="idle"}', values: 0x120}
      - {series: 'muster_topic_cursor_position{job="muster",instance="m1",topic="t",cursor="idle"}', values: 7x120}
      # After a quiet time, this one takes half an hour for a message.
      - {series: 'muster_topic_cursor_lag{job="muster",instance="m1",topic="t",cursor="woken"}', values: 0x80 1x30 0x8}
      - {series: 'muster_topic_cursor_position{job="muster",instance="m1",topic="t",cursor="woken"}', values: 7x111 8x8}
      # This one runs every hour.
      - {series: 'muster_topic_cursor_lag{job="muster",instance="m1",topic="t",cursor="hourly"}', values: 1+1x59 1+1x59 1}
      - {series: 'muster_topic_cursor_position{job="muster",instance="m1",topic="t",cursor="hourly"}', values: 0x59 60x59 120}
      # m2 is cut off.
      - {series: 'etcd_server_has_leader{job="muster",instance="m2"}', values: 0x120}
      - {series: 'muster_topic_cursor_lag{job="muster",instance="m2",topic="t",cursor="busy"}', values: 500x120}
      - {series: 'muster_topic_cursor_position{job="muster",instance="m2",topic="t",cursor="busy"}', values: 0x120}
    promql_expr_test:
      - {expr: 'ALERTS{alertstate="firing"}', eval_time: 70m, exp_samples: []}
      # Nothing else has fired at any time.
      - expr: count by (alertname, topic, cursor) (last_over_time(ALERTS{alertstate="firing"}[2h]))
        eval_time: 2h
        exp_samples: [{labels: '{alertname="MusterCursorStalled",topic="t",cursor="dead"}', value: 1}]
      - expr: count(ALERTS{alertname="MusterCursorStalled",alertstate="firing"})
        eval_time: 2h
        exp_samples: [{labels: '{}', value: 1}]

  - name: an item is retried for ever
    interval: 1m
    input_series:
      - {series: 'etcd_server_has_leader{job="muster",instance="m1"}', values: 1x120}
      - {series: 'muster_queue_retrying_seconds{job="muster",instance="m1",queue="broken"}', values: 0+60x120}
      # Some item is always being retried, but each one ends.
      - {series: 'muster_queue_retrying_seconds{job="muster",instance="m1",queue="flaky"}', values: 0+60x40 0+60x40 0+60x38}
      - {series: 'muster_queue_items{job="muster",instance="m1",queue="later",state="delayed"}', values: 1x120}
      # m2 is cut off.
      - {series: 'etcd_server_has_leader{job="muster",instance="m2"}', values: 0x120}
      - {series: 'muster_queue_retrying_seconds{job="muster",instance="m2",queue="flaky"}', values: 0+60x120}
    promql_expr_test:
      - {expr: 'ALERTS{alertstate="firing"}', eval_time: 70m, exp_samples: []}
      # Nothing else has fired at any time.
      - expr: count by (alertname, queue) (last_over_time(ALERTS{alertstate="firing"}[2h]))
        eval_time: 2h
        exp_samples: [{labels: '{alertname="MusterItemKeepsFailing",queue="broken"}', value: 1}]
      - expr: count(ALERTS{alertname="MusterItemKeepsFailing",alertstate="firing"})
        eval_time: 2h
        exp_samples: [{labels: '{}', value: 1}]
