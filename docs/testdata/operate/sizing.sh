start_server --auto-compaction-retention auto
