start_cluster 'MUSTER_LISTEN_METRICS_URLS=http://10.0.0.${host#m}:2381'
