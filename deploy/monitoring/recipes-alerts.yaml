# Optional Prometheus alerts for queues, topics and locks. Only their owners know when work is late,
# so adapt the thresholds, and select names with matchers such as {queue=~"shop/.*"}. The scraper
# must be allowed to read them; see docs/operate/alerts.md. recipes-alerts_test.yaml shows when each
# alert fires.
#
# Every member exports the same series. The rules ignore members without a leader, whose view is out
# of date. A paused queue exports neither the age of ready items nor a time of retries, so only a
# hung worker can raise an alert for it.
groups:
  - name: muster-recipes
    rules:
      - alert: MusterQueueUnattended
        # A worker that joins for one item at a time is not a consumer in between. The age shows
        # that no such worker comes.
        expr: |
          max by (job, queue) (
            muster_queue_oldest_seconds{state="ready"} > 60
              and on (job, instance, queue) muster_queue_consumers == 0
              and on (job, instance) etcd_server_has_leader == 1
          )
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "The queue {{ $labels.queue }} has ready items and no workers"
          description: "An item has waited for {{ $value | humanizeDuration }}. Start the workers."
          runbook_url: https://github.com/musterhq/muster/blob/main/docs/operate/alerts.md#alerts-for-queues-topics-and-locks
      - alert: MusterQueueSlow
        expr: |
          max by (job, queue, state) (
            muster_queue_oldest_seconds > 3600 and on (job, instance) etcd_server_has_leader == 1
          )
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "An item of {{ $labels.queue }} has been {{ $labels.state }} for {{ $value | humanizeDuration }}"
          description: "If the item is ready, the workers do not keep up. If it is claimed, its worker may hang."
          runbook_url: https://github.com/musterhq/muster/blob/main/docs/operate/alerts.md#alerts-for-queues-topics-and-locks
      - alert: MusterItemKeepsFailing
        # Each retry resets the age that MusterQueueSlow reads.
        expr: |
          max by (job, queue) (
            muster_queue_retrying_seconds > 3600 and on (job, instance) etcd_server_has_leader == 1
          )
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "An item of {{ $labels.queue }} has been retried for {{ $value | humanizeDuration }}"
          description: "The workers' logs say why it fails. Repair them, or limit the attempts."
          runbook_url: https://github.com/musterhq/muster/blob/main/docs/operate/alerts.md#musteritemkeepsfailing
      - alert: MusterCursorStalled
        # A busy subscriber may always have a lag, but its cursor moves. The lag must be as old as
        # the position, or the first message after a quiet time would look overdue.
        expr: |
          max by (job, topic, cursor) (
            muster_topic_cursor_lag > 0
              and muster_topic_cursor_lag offset 1h > 0
              and muster_topic_cursor_position == muster_topic_cursor_position offset 1h
              and on (job, instance) etcd_server_has_leader == 1
          )
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "The cursor {{ $labels.cursor }} of {{ $labels.topic }} has stopped, with a lag of {{ $value }}"
          description: "Start or repair the subscriber. Delete the cursor if it is no longer used."
          runbook_url: https://github.com/musterhq/muster/blob/main/docs/operate/alerts.md#mustercursorstalled
      - alert: MusterCursorOvertaken
        expr: |
          max by (job, topic, cursor) (
            muster_topic_cursor_lag - on (job, instance, topic) group_left () muster_topic_messages > 0
              and on (job, instance) etcd_server_has_leader == 1
          )
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.topic }} has trimmed messages that {{ $labels.cursor }} has not read: {{ $value }}"
          description: "Start the subscriber or keep more messages. Delete the cursor if it is no longer used."
          runbook_url: https://github.com/musterhq/muster/blob/main/docs/operate/alerts.md#alerts-for-queues-topics-and-locks
      - alert: MusterLockStuck
        # A leader may stay for any time while its candidates wait. An election whose candidates
        # have no values looks like a lock.
        expr: |
          max by (job, lock) (
            muster_lock_held_seconds{kind!="election"} > 86400
              and on (job, instance, lock) muster_lock_waiters > 0
              and on (job, instance) etcd_server_has_leader == 1
          )
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "The lock {{ $labels.lock }} has waiters, and a holder from {{ $value | humanizeDuration }} ago"
          description: "Run muster ctl explain lock {{ $labels.lock }} to see the holder."
          runbook_url: https://github.com/musterhq/muster/blob/main/docs/operate/alerts.md#alerts-for-queues-topics-and-locks
      - alert: MusterCronJobStuck
        # Later runs exit instead of waiting, so MusterLockStuck does not see them.
        expr: |
          max by (job, lock) (
            muster_lock_job_seconds > 21600 and on (job, instance) etcd_server_has_leader == 1
          )
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "A job has held {{ $labels.lock }} for {{ $value | humanizeDuration }}, so later runs are skipped"
          description: "Run muster ctl explain lock {{ $labels.lock }} to see the holder, and stop the job."
          runbook_url: https://github.com/musterhq/muster/blob/main/docs/operate/alerts.md#mustercronjobstuck
      # A vacant election has no keys and hence no series, so a rule must name it. The series
      # appears a minute after the first candidate.
      # - alert: SchedulerHasNoLeader
      #   expr: absent(muster_lock_held_seconds{lock="shop/scheduler"})
      #   for: 5m
      #   labels: {severity: warning}
