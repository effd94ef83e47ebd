start_server
start_enrolled_agent --etcd-listen 127.0.0.1:2379
unset MUSTERCTL_PROFILE
eventually muster ctl get nightly/
