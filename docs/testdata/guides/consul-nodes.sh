if $secure; then rm agent; export MUSTER_DNS_ZONE=consul CONSUL_HTTP_TOKEN=bob:secret; fi
#: insecure muster server
#: background muster server
#: background muster agent
#: retry com.node.consul
#: retry explain node
#: before "Name": "web"
eventually curl -sf localhost:8500/v1/status/leader
#: retry web.service.consul
#: retry db.service.consul
