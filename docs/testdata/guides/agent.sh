block yaml > /etc/muster/agent.yaml
# Any server that answers /health will do as the application.
env -u MUSTER_ENROLL_TOKEN muster server --listen-client-urls http://10.0.0.11:8080 --allow-insecure --dns-listen= > app.log 2>&1 &
#: background muster agent --config
#: retry dig
#: retry curl
#: retry status
