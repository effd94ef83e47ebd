#: background muster server
#: background muster agent
#: after muster agent
eventually sh -c "curl -s localhost:8500/v1/catalog/nodes | grep h1"
