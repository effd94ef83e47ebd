block yaml > /etc/muster/agent.yaml
application > app.log 2>&1 &
#: background muster agent --config
#: after muster agent --config
agent=$!
#: retry dig
#: retry curl
#: retry status
#: after status
kill $agent; wait $agent
block yaml 2 >> /etc/muster/agent.yaml
start_enrolled_agent --config /etc/muster/agent.yaml
agent=$!
resolves web 10.0.0.11
eval "$(example 'muster agent drain')" || exit
resolves web
kill $agent; wait $agent

# A new host enrolls.
unset MUSTER_ENROLL_TOKEN
eval "$(example 'muster ctl token create')" || exit
hostname h3
rm -r /var/lib/muster-agent
$(example 'muster agent --enroll-file' | sed 's/#.*//') > h3.log 2>&1 &
resolves h3-web.web.default 10.0.0.11
