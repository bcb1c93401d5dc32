# Alert rules for Prometheus. `docs/operations.md` says what to do about them.
groups:
  - name: bftfs
    rules:
      - alert: BftfsReplicaLies
        expr: sum by (replica) (increase(bftfs_client_reply_mismatch_total[10m])) > 0
        labels: {severity: critical}
        annotations:
          summary: Replica {{ $labels.replica }} gives answers that a quorum contradicts
      - alert: BftfsMemberFaulty
        expr: sum by (peer) (bftfs_peer_faults_total) > 0
        labels: {severity: critical}
        annotations:
          summary: A replica caught {{ $labels.peer }} at messages that no correct member sends
      - alert: BftfsMemberProvenFaulty
        expr: bftfs_proofs > 0
        labels: {severity: critical}
        annotations:
          summary: The replica at {{ $labels.instance }} keeps proof that a member is faulty
      - alert: BftfsReplicaDown
        expr: up{job="bftfs-node"} == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: The replica at {{ $labels.instance }} does not answer
      - alert: BftfsNoFaultTolerated
        # Fewer than four replicas never tolerate one.
        expr: bftfs_faults_tolerated < 1 and count without (peer) (bftfs_peer_connected) >= 3
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: As the replica at {{ $labels.instance }} sees it, no other replica may fail
      - alert: BftfsPeerDown
        expr: bftfs_peer_connected == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: The replica at {{ $labels.instance }} has no link to {{ $labels.peer }}
      - alert: BftfsPeerUnreached
        expr: bftfs_peer_unreached == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: As {{ $labels.instance }} sees it, most clients do not reach {{ $labels.peer }}
      - alert: BftfsPeerStalled
        expr: bftfs_peer_stalled == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: As {{ $labels.instance }} sees it, {{ $labels.peer }} executes nothing
      - alert: BftfsOpenFilesNearLimit
        expr: >-
          bftfs_file_descriptors{kind="used"}
          / ignoring (kind) bftfs_file_descriptors{kind="limit"} >= 0.8
        labels: {severity: warning}
        annotations:
          summary: The replica at {{ $labels.instance }} will stop at its limit of open files
      - alert: BftfsBackupOld
        expr: time() - bftfs_backup_timestamp_seconds > 2 * 86400
        labels: {severity: warning}
        annotations:
          summary: The last backup at {{ $labels.instance }} is more than two days old
      # These two remember a job whose metric has gone, whatever Prometheus keeps, until it runs on
      # any host. They survive two days without Prometheus. Jobs whose labels differ only in
      # `instance` count as one, so give the target of each further job a label such as `site`. To
      # end a job for good, put 9e99 in place of its time in its .prom file, and remove that line
      # after ten minutes.
      - record: job:bftfs_backup_timestamp_seconds:last
        expr: >-
          max without (instance) (bftfs_backup_timestamp_seconds)
          or last_over_time(job:bftfs_backup_timestamp_seconds:last[2d])
      - record: job:bftfs_receipt_timestamp_seconds:last
        expr: >-
          max without (instance) (bftfs_receipt_timestamp_seconds)
          or last_over_time(job:bftfs_receipt_timestamp_seconds:last[2d])
      - alert: BftfsBackupGone
        expr: >-
          time() - job:bftfs_backup_timestamp_seconds:last > 2 * 86400
          unless ignoring (instance) bftfs_backup_timestamp_seconds
        labels: {severity: warning}
        annotations:
          summary: No host reports backups any more, and the last is more than two days old
      - alert: BftfsReceiptOld
        expr: time() - job:bftfs_receipt_timestamp_seconds:last > 2 * 86400
        labels: {severity: warning}
        annotations:
          summary: The receipts of {{ $labels.path }} have not succeeded for two days
      - alert: BftfsScheduleLate
        expr: bftfs_snapshot_schedule_late == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: The replica at {{ $labels.instance }} misses a snapshot of {{ $labels.schedule }}
      - alert: BftfsTimeAhead
        expr: bftfs_time_ahead_seconds >= 10
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: >-
            The cluster's time is {{ humanizeDuration $value }} ahead of the clock at
            {{ $labels.instance }}
      - alert: BftfsReservationLow
        expr: min without (instance) (bftfs_reservation_left / bftfs_reservation_set) < 0.2
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: >-
            Client {{ $labels.client }} runs out of {{ $labels.resource }}
            in {{ $labels.directory }}
      - alert: BftfsHoldsNearLimit
        expr: max without (instance) (bftfs_holds) >= 768
        labels: {severity: warning}
        annotations:
          summary: Of the 1024 holds, {{ $value }} are taken
      - alert: BftfsReplicaNotReady
        expr: bftfs_ready{job="bftfs-node"} == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: The replica at {{ $labels.instance }} does not take part in the agreement
      - alert: BftfsReplicaDiverged
        expr: bftfs_diverged == 1
        labels: {severity: critical}
        annotations:
          summary: The state of the replica at {{ $labels.instance }} is wrong; it has stopped
      - alert: BftfsMountWithoutQuorum
        expr: bftfs_ready{job="bftfs-mount"} == 0 or bftfs_quorum_wait_seconds > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: The mount at {{ $labels.instance }} reaches no quorum, so its calls wait
      - alert: BftfsChangesLost
        expr: max_over_time(bftfs_lost_changes_total[1h]) > 0
        labels: {severity: critical}
        annotations:
          summary: The mount at {{ $labels.instance }} has lost {{ $value }} changes
      - alert: BftfsMountDown
        expr: up{job="bftfs-mount"} == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: The mount at {{ $labels.instance }} does not answer
      - alert: BftfsViewsChange
        # A slow cluster tries other primaries by design. The label `reason` of
        # bftfs_suspicions_total says why a replica wanted another primary:
        #   Overdue   it did not have a request executed in time, or held up a change of replicas
        #   Absent    it did not begin its view in time
        #   Slow      it keeps a mount waiting
        #   Clock     it proposes times far from this replica's clock
        #   Rejected  it sent an invalid message or two proposals for one number; or an operator
        #             or a recovering replica asked for another view
        expr: >-
          increase(bftfs_view_changes_total[10m])
          - sum without (primary) (increase(bftfs_slow_views_total[10m])) > 3
        labels: {severity: warning}
        annotations:
          summary: The replica at {{ $labels.instance }} left several views within ten minutes
      - alert: BftfsClientDelaysOthers
        # A bad link to one replica, or a faulty replica, can name a correct client.
        expr: sum without (cause) (bftfs_delay_seconds) > 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: >-
            As the replica at {{ $labels.instance }} sees it, client {{ $labels.client }} delays
            others. If other replicas agree, `bftfs-node admin revoke {{ $labels.client }}` stops it
      - alert: BftfsDiskFilling
        expr: bftfs_disk_free_bytes - bftfs_disk_needed_bytes < bftfs_disk_size_bytes / 10
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: Less than a tenth of the disk of the replica at {{ $labels.instance }} is left
      - alert: BftfsRoomLow
        expr: bftfs_room_low == 1
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: The replica at {{ $labels.instance }} runs out of room for {{ $labels.for }}
      - alert: BftfsDiskNearlyFull
        expr: bftfs_disk_free_bytes < 2 * bftfs_disk_needed_bytes
        labels: {severity: warning}
        annotations:
          summary: The disk of the replica at {{ $labels.instance }} will soon be full
      - alert: BftfsCapacityNearlyUsed
        expr: >-
          max by (job, resource) ((bftfs_capacity_used + bftfs_capacity_reserved)
          / bftfs_capacity_limit) >= 0.9
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: The file system has nearly used up its quota of {{ $labels.resource }}
      - alert: BftfsBucketFails
        # A bucket that fails most calls still answers some.
        expr: avg_over_time(bftfs_cold_problem[10m]) > 0.5
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: The bucket of the replica at {{ $labels.instance }} fails or is slow
      - alert: BftfsBlocksDamaged
        expr: bftfs_store_damaged_blocks > 0
        for: 15m
        labels: {severity: critical}
        annotations:
          summary: The replica at {{ $labels.instance }} has damaged or refused blocks to repair
      - alert: BftfsBlocksRepaired
        expr: increase(bftfs_store_repaired_blocks_total[1h]) > 0
        labels: {severity: warning}
        annotations:
          summary: The disk or bucket of the replica at {{ $labels.instance }} has lost data
      - alert: BftfsCertificateExpires
        expr: bftfs_certificate_validity_seconds < 30 * 86400
        labels: {severity: warning}
        annotations:
          summary: The certificate at {{ $labels.instance }} expires in {{ humanizeDuration $value }}
      - alert: BftfsSeenCertificateExpires
        expr: min by (owner) (bftfs_seen_certificate_validity_seconds) < 30 * 86400
        labels: {severity: warning}
        annotations:
          summary: The certificate of {{ $labels.owner }} expires in {{ humanizeDuration $value }}
