# Alerts for Prometheus on the metrics of `loggos serve --http` (docs/http.md). Each says what to do first.
# `promtool test rules alerts_test.yml` tries them.
groups:
  - name: loggos
    rules:
      - alert: LoggosNodeDown
        expr: up{job="loggos"} == 0 or loggos_up == 0
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} does not answer"
          description: Start it again. A cluster of three that has lost another node takes no appends.

      - alert: LoggosNoLeader
        expr: max by (group) (loggos_leader) == 0
        for: 30s
        labels: { severity: critical }
        annotations:
          summary: "Group {{ $labels.group }} has no leader, so it takes no appends"
          description: A majority of the members must run and reach each other. See `loggos status`.

      - alert: LoggosGroupGone
        expr: max by (group) (loggos_group_voters) unless on (group) loggos_leader
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "No replica of group {{ $labels.group }} answers, so its logs are unavailable"
          description: Start the group's nodes. `loggos status` names them.

      - alert: LoggosDiskFull
        expr: loggos_disk_full == 1
        labels: { severity: critical }
        annotations:
          summary: "Node {{ $labels.node }} has no space for its log"
          description: Trim logs or set a retention, or make the disk larger. It heals by itself then.

      - alert: LoggosDataInDanger
        expr: loggos_danger{kind=~"catalog|cut_off|disk_stalled|memory_full|records_lost|tier"} > 0
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: "Data is lost, unreadable or endangered: {{ $labels.kind }}"
          description: "`loggos status` describes each danger."

      - alert: LoggosPlacementStuck
        expr: loggos_danger{kind=~"control_group|move_blocked|node_silent|too_few_voters"} > 0
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "Replicas cannot be placed or repaired: {{ $labels.kind }}"
          description: "`loggos host list` names silent nodes, moves and their obstacles."

      - alert: LoggosDiskFilling
        expr: loggos_disk_free_bytes / loggos_disk_bytes < 0.1
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "Node {{ $labels.node }} has {{ $value | humanizePercentage }} of its disk left"
          description: Trim logs or set a retention, or make the disk larger.

      - alert: LoggosClocksJumped
        expr: (loggos_clock_jump_seconds > 0 or loggos_time_ahead_seconds > 0) and on (node, group) loggos_role{role="leader"}
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: "The clocks and the time of group {{ $labels.group }} are {{ $value | humanizeDuration }} apart"
          description: Correct the clocks before retention follows them, or run `loggos cluster confirm-clock`.

      - alert: LoggosLimitNear
        expr: max by (group, limit, key_space) (loggos_limit_used / loggos_limit_max) >= 0.8
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "Group {{ $labels.group }} uses {{ $value | humanizePercentage }} of the limit {{ $labels.limit }}"
          description: See "Limits" in docs/operations.md.

      - alert: LoggosDamageUnrepaired
        expr: loggos_unrepaired_slots > 0
        for: 10m
        labels: { severity: critical }
        annotations:
          summary: "Node {{ $labels.node }} gets no copy of {{ $value }} damaged slots"
          description: Start the members that are down. `loggos status` names the records.

      - alert: LoggosStateDiffers
        expr: loggos_state_differs > 0
        labels: { severity: critical }
        annotations:
          summary: "Node {{ $labels.node }} sees a member whose state differs from its own"
          description: Keep the data directories as they are, and see docs/failure-modes.md.

      - alert: LoggosMemberBehind
        expr: loggos_peer_lag_slots > 10000 and on (node, group) loggos_role{role="leader"}
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "Node {{ $labels.peer }} is {{ $value }} slots behind the leader of group {{ $labels.group }}"
          description: Its disk or its network is slower than what is appended.

      - alert: LoggosVoteLost
        expr: loggos_vote_lost == 1
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "Node {{ $labels.node }} has no vote after damage to its log"
          description: It votes again once it has fetched what was lost. The other members must run.

      - alert: LoggosSpaceHeld
        expr: loggos_space_held_bytes > 1e9
        for: 6h
        labels: { severity: warning }
        annotations:
          summary: "Node {{ $labels.node }} keeps {{ $value | humanize1024 }}B for a member that is behind"
          description: "`loggos status` names the member. Start it, or its missing slots fill the others' disks."

      - alert: LoggosSlowCommits
        expr: >-
          rate(loggos_stage_seconds_total{stage="quorum"}[5m])
          / rate(loggos_stage_passes_total{stage="quorum"}[5m]) > 0.1
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "A commit on node {{ $labels.node }} takes {{ $value | humanizeDuration }} on average"
          description: "`loggos status --stages` says whether the disk or the network takes the time."

      - alert: LoggosCertificateExpires
        expr: min by (node) (loggos_certificate_expiry_seconds) - time() < 21 * 86400
        labels: { severity: warning }
        annotations:
          summary: "A certificate of node {{ $labels.node }} expires in {{ $value | humanizeDuration }}"
          description: "`loggos status` names the file. Replace it: the node needs no restart."

      - alert: LoggosTierFailing
        expr: max by (group) (loggos_tier_failing) == 1
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "Group {{ $labels.group }} cannot upload or delete objects in the tier"
          description: "`loggos tier status` shows the error. Records stay on the disks until they are uploaded."

      - alert: LoggosTierBehind
        expr: max by (group) (loggos_tier_upload_lag_seconds - loggos_tier_flush_interval_seconds) > 600
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "The uploads of group {{ $labels.group }} are {{ $value | humanizeDuration }} late"
          description: Check the free disk space. The store is slower than the appends, or a backlog is being uploaded.

      - alert: LoggosTierErrors
        expr: sum by (node) (rate(loggos_tier_errors_total[5m]) unless loggos_tier_failing == 1) > 0
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "Requests of node {{ $labels.node }} to the tier keep failing"
          description: Check the node's credentials, and run `loggos tier verify` to find missing or damaged objects.
