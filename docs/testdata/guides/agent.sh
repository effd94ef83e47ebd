block yaml > /etc/muster/agent.yaml
application > app.log 2>&1 &
#: background muster agent --config
#: retry dig
#: retry curl
#: retry status
