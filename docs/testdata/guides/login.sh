start_enrolled_agent --etcd-listen 127.0.0.1:2379
#: insecure muster server
#: background muster server
#: insecure export
#: before user add
eventually muster ctl endpoint health
