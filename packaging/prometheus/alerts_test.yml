# `promtool test rules alerts_test.yml`: each alert fires for its cause, and none for a sound node.
rule_files: [alerts.yml]
tests:
  - interval: 1m
    input_series:
      - { series: 'loggos_up{address="a:1"}', values: 0x400 }
      - { series: 'loggos_leader{node="1",group="0"}', values: 0x400 }
      - { series: 'loggos_disk_full{node="1"}', values: 1x400 }
      - { series: 'loggos_disk_bytes{node="1"}', values: 100x400 }
      - { series: 'loggos_disk_free_bytes{node="1"}', values: 9x400 }
      - { series: 'loggos_state_differs{node="1"}', values: 1x400 }
      - { series: 'loggos_role{node="1",group="0",role="leader"}', values: 1x400 }
      - { series: 'loggos_peer_lag_slots{node="1",group="0",peer="2"}', values: 20000x400 }
      - { series: 'loggos_vote_lost{node="1"}', values: 1x400 }
      - { series: 'loggos_unrepaired_slots{node="1"}', values: 1x400 }
      - { series: 'loggos_space_held_bytes{node="1"}', values: 1073741824x400 }
      - { series: 'loggos_stage_seconds_total{node="1",stage="quorum"}', values: 0+2x400 }
      - { series: 'loggos_stage_passes_total{node="1",stage="quorum"}', values: 0+10x400 }
      - { series: 'loggos_clock_jump_seconds{node="1",group="0"}', values: 86400x400 }
      - { series: 'loggos_limit_used{node="1",group="0",limit="logs"}', values: 80x400 }
      - { series: 'loggos_limit_max{node="1",group="0",limit="logs"}', values: 100x400 }
      - { series: 'loggos_danger{kind="catalog"}', values: 1x400 }
      # These are sound.
      - { series: 'loggos_time_ahead_seconds{node="1",group="0"}', values: 0x400 }
      - { series: 'loggos_limit_used{node="1",group="0",limit="sessions"}', values: 79x400 }
      - { series: 'loggos_limit_max{node="1",group="0",limit="sessions"}', values: 100x400 }
      - { series: 'loggos_leader{node="1",group="1"}', values: 1x400 }
      - { series: 'loggos_peer_lag_slots{node="1",group="0",peer="3"}', values: 5x400 }
      - { series: 'loggos_disk_bytes{node="2"}', values: 100x400 }
      - { series: 'loggos_disk_free_bytes{node="2"}', values: 50x400 }
    promql_expr_test:
      - expr: count(count by (alertname) (ALERTS{alertstate="firing"}) == 1)
        eval_time: 390m
        exp_samples: [{ value: 13 }]

  - interval: 1m
    input_series:
      # Uploads fail, also after a change of the leader.
      - { series: 'loggos_tier_failing{node="4",group="0"}', values: 1x17 stale }
      - { series: 'loggos_tier_failing{node="1",group="0"}', values: _x18 1x2 }
      - { series: 'loggos_tier_errors_total{node="1",group="0"}', values: 0+5x20 }
      # Uploads are slow, and reads fail.
      - { series: 'loggos_tier_upload_lag_seconds{node="2",group="1"}', values: 0+60x20 }
      - { series: 'loggos_tier_flush_interval_seconds{node="2",group="1"}', values: 30x20 }
      - { series: 'loggos_tier_errors_total{node="2",group="1"}', values: 0+1x20 }
      # Sound: a long flush interval, and a single error.
      - { series: 'loggos_tier_upload_lag_seconds{node="3",group="2"}', values: 0+60x20 }
      - { series: 'loggos_tier_flush_interval_seconds{node="3",group="2"}', values: 3600x20 }
      - { series: 'loggos_tier_failing{node="3",group="2"}', values: 0x20 }
      - { series: 'loggos_tier_errors_total{node="3",group="2"}', values: 0x17 1x2 }
    promql_expr_test:
      - expr: count by (alertname, node, group) (ALERTS{alertstate="firing"})
        eval_time: 20m
        exp_samples:
          - { labels: '{alertname="LoggosTierFailing",group="0"}', value: 1 }
          - { labels: '{alertname="LoggosTierBehind",group="1"}', value: 1 }
          - { labels: '{alertname="LoggosTierErrors",node="2"}', value: 1 }

  - interval: 1m
    input_series:
      - { series: 'loggos_group_voters{group="0"}', values: 3x5 }
      - { series: 'loggos_group_voters{group="2"}', values: 3x5 }
      - { series: 'loggos_leader{node="1",group="0"}', values: 1x5 }
      - { series: 'loggos_leader{node="4",group="2"}', values: 1 stale }
    promql_expr_test:
      - expr: count by (alertname, group) (ALERTS{alertstate="firing"})
        eval_time: 5m
        exp_samples: [{ labels: '{alertname="LoggosGroupGone",group="2"}', value: 1 }]
