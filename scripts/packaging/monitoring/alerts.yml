# Prometheus alert rules for dfs. They expect all servers of one file system in the job "dfs".
groups:
  - name: dfs-servers
    rules:
      - alert: DfsServerDown
        expr: up{job="dfs"} == 0
        for: 2m
        labels:
          severity: critical
        annotations:
          summary: "The server {{ $labels.instance }} does not respond"
          remedy: >-
            Check the process and its log, and the network path to its --metrics-listen address.
      - alert: DfsNoLeader
        expr: count by (job) (up{job="dfs"}) unless count by (job) (dfs_sessions)
        for: 2m
        labels:
          severity: critical
        annotations:
          summary: "No name server is serving clients"
          remedy: >-
            Start a name server. If one is waiting as a standby, check ZooKeeper and PostgreSQL.
      - alert: DfsMetadataDown
        expr: dfs_metadata_up == 0
        for: 2m
        labels:
          severity: critical
        annotations:
          summary: "The metadata database of {{ $labels.instance }} does not respond"
          remedy: "Check PostgreSQL or the disk of the data directory, and the server's log."
      - alert: DfsStoreDown
        expr: dfs_store_up == 0
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: "The file store {{ $labels.store }} is down"
          remedy: "Start the store, or give it up with `dfs stores drain`."
      - alert: DfsServerErrors
        expr: increase(dfs_errors_total[10m]) > 0
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "Requests to {{ $labels.instance }} fail with {{ $labels.code }}"
          remedy: >-
            Read the server's log and run `dfs health`. After bad_checksum, run `dfs scrub`.
      # Leaves out the operations that wait for locks or leases, or that transfer whole files.
      - alert: DfsHighLatency
        expr: |
          histogram_quantile(0.95, sum by (job, instance, le) (rate(dfs_rpc_duration_seconds_bucket{
            op=~"lookup|lookup_path|getattr|getxattrs|access|statfs|create|mkdir|mknod|symlink|link|unlink|rmdir|rename|commit|flush|paths.stat"
          }[5m]))) > 1
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "5% of the metadata requests to {{ $labels.instance }} take over 1 s"
          remedy: >-
            Check the latency of the disk or database. `dfs top` shows the busiest clients, and `dfs
            clients` the unreachable ones.
      - alert: DfsStandbyNotReady
        expr: dfs_standby_ready == 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "The standby {{ $labels.instance }} could not take over"
          remedy: "Read its log, which names the cause."
  # Every check of `dfs health` on the server, including those that a later release adds.
  - name: dfs-health
    rules:
      - alert: DfsCommitsFailing
        expr: dfs_health_status{check="commits"} == 2
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "Changes to the metadata fail or hang on {{ $labels.instance }}"
          remedy: "Run `dfs health`, and check the locks, privileges and space of the database."
      - alert: DfsNoStandby
        expr: dfs_health_status{check="failover"} > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "No standby can take over from {{ $labels.instance }}"
          remedy: "Start a standby. One that is running logs why it cannot lead."
      - alert: DfsReplicasShareDomain
        expr: dfs_health_status{check="domains"} > 0
        for: 1h
        labels:
          severity: warning
        annotations:
          summary: "One host or group holds several replicas of the same data"
          remedy: "Add a file store on another host, or correct the --host-group of the stores."
      - alert: DfsHealthCheckFailed
        expr: dfs_health_status{check!="commits"} == 2
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "The check {{ $labels.check }} fails on {{ $labels.instance }}"
          remedy: "Run `dfs health`, which names the cause and the action."
      - alert: DfsHealthCheckWarning
        expr: dfs_health_status{check!~"bucket|domains|failover|quotas"} == 1
        for: 1h
        labels:
          severity: info
        annotations:
          summary: "The check {{ $labels.check }} warns on {{ $labels.instance }}"
          remedy: "Run `dfs health`, which names the cause and the action."
  - name: dfs-data
    rules:
      - alert: DfsDataLost
        expr: dfs_objects{state="lost"} > 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "{{ $value }} objects have no intact replica"
          remedy: "List the affected files with `dfs scrub`, and restore them from a backup."
      - alert: DfsDataUnavailable
        expr: dfs_objects{state="unavailable"} > 0
        for: 2m
        labels:
          severity: critical
        annotations:
          summary: "{{ $value }} objects are only on file stores that are down"
          remedy: "Start the missing file stores. `dfs health` names them."
      - alert: DfsDataUnderReplicated
        expr: dfs_objects{state="under_replicated"} > 0
        for: 30m
        labels:
          severity: warning
        annotations:
          summary: "{{ $value }} objects have too few replicas"
          remedy: "Start or add file stores. `dfs scrub` repairs corrupt replicas."
      - alert: DfsLowSpace
        expr: dfs_available_bytes / dfs_capacity_bytes < 0.1
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "Only {{ $value | humanizePercentage }} of the space is available"
          remedy: >-
            Delete files or snapshots, purge the trash, or add space. `dfs df` shows the usage.
      - alert: DfsStoreLowSpace
        expr: dfs_store_free_bytes / (dfs_store_free_bytes + dfs_store_stored_bytes) < 0.05
        for: 30m
        labels:
          severity: warning
        annotations:
          summary: "The file store {{ $labels.store }} is almost full"
          remedy: >-
            Add a file store or enlarge the disk. `dfs stores` shows the progress of rebalancing.
      - alert: DfsQuotaAlmostFull
        expr: dfs_quota_fullest_ratio >= 0.9
        for: 30m
        labels:
          severity: info
        annotations:
          summary: "A quota is {{ $value | humanizePercentage }} full"
          remedy: "Find it with `dfs quota list`, then raise it or delete files."
      - alert: DfsGarbageCollectionSuspended
        expr: dfs_gc_suspended == 1
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: "Garbage collection is suspended, so deleted files free no space"
          remedy: >-
            Run `dfs health`, which names the cause and the command that resumes collection.
      - alert: DfsBucketMetadataOld
        expr: dfs_bucket_metadata_age_seconds > 60
        for: 2m
        labels:
          severity: critical
        annotations:
          summary: "The bucket lacks the changes of the last {{ $value | humanizeDuration }}"
          remedy: "Run `dfs health`, which names the cause. Until then, only this disk has them."
      - alert: DfsBucketFailing
        expr: dfs_bucket_failing == 1
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: "Requests to the bucket fail"
          remedy: "Run `dfs health`, and check the bucket and the credentials."
      - alert: DfsBucketReadOnly
        expr: dfs_bucket_read_only == 1
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "Another server owns the bucket, so this one is read-only"
          remedy: "Stop the server that is the copy. `dfs health` shows how to take the bucket over."
      - alert: DfsBackupMissing
        expr: dfs_backup_age_seconds == -1
        for: 1d
        labels:
          severity: warning
        annotations:
          summary: "The file system has no complete backup"
          remedy: "Run `dfs backup DIR` daily, and check its exit status."
      - alert: DfsBackupOld
        expr: dfs_backup_age_seconds > 2 * 86400
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "The last complete backup is {{ $value | humanizeDuration }} old"
          remedy: "Run `dfs backup DIR`. A backup that reports corrupt data does not count."
      - alert: DfsScrubMissing
        expr: dfs_scrub_age_seconds == -1
        for: 7d
        labels:
          severity: warning
        annotations:
          summary: "The file system has never been scrubbed"
          remedy: "Run `dfs scrub` monthly."
      - alert: DfsScrubOld
        expr: dfs_scrub_age_seconds > 35 * 86400
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "The last scrub ended {{ $value | humanizeDuration }} ago"
          remedy: "Run `dfs scrub` to its end."
  - name: dfs-mounts
    rules:
      - alert: DfsMountDisconnected
        expr: dfs_mount_connected == 0
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: "The mount {{ $labels.instance }} cannot reach the server"
          remedy: "Run `dfs status` on that machine, and check its network path to the server."
      - alert: DfsMountStoreUnreachable
        expr: dfs_mount_stores_unreachable > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "The mount {{ $labels.instance }} cannot reach {{ $value }} file stores"
          remedy: "Run `dfs health` on that machine, and check its network path to the stores."
      - alert: DfsMountCacheFailed
        expr: dfs_mount_cache_failed == 1
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "The mount {{ $labels.instance }} cannot use its cache, so writes fail"
          remedy: "Repair the disk of the cache, or mount with cache=DIR."
      - alert: DfsMountErrors
        expr: increase(dfs_mount_errors_total[10m]) > 0
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "Programs get I/O errors from the mount {{ $labels.instance }}"
          remedy: "Read the mount's log, and run `dfs health` on that machine."
      - alert: DfsMountUnsavedData
        expr: dfs_mount_unsaved_age_seconds > 600
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: >-
            The mount {{ $labels.instance }} has changes that are unsaved for {{ $value |
            humanizeDuration }}
          remedy: >-
            Run `dfs status` on that machine for the files and the cause. Keep its cache directory.
      - alert: DfsMountRecoveredFiles
        expr: dfs_mount_recovered_files > 0
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "The mount {{ $labels.instance }} could not save {{ $value }} files"
          remedy: "Run `dfs recovered ls` on that machine, then apply or drop each file."
