start_server
# On an enrolled host, the first example connects through the agent.
if $secure; then
  eval "$(block sh 2)" || exit
  unset MUSTER_ENROLL_TOKEN
  start_enrolled_agent --etcd-listen 127.0.0.1:2379
fi
#: background muster registrar run
#: after muster registrar run
sidecar=$!
#: retry dig
#: after curl
if $secure; then
  resolves h1-web.web.default 10.0.0.11
  kill $sidecar; wait $sidecar
  resolves web

  # A sidecar with its own identity runs next to the agent.
  eval "$(block sh) > enrolled.log 2>&1 &"
  sidecar=$!
  resolves h1-web-web.web.default 10.0.0.11
  expect hello 'curl -s 10.0.0.11:8080'
  kill $sidecar; wait $sidecar
  resolves web

  # The unit runs under another host name, with nothing but its own settings.
  hostname h13
  setting() { block ini | sed -n "s/^$1=-\?//p"; }
  echo "MUSTER_ENROLL_TOKEN=$(muster ctl token create --for agent --group fleet)" > /etc/muster/registrar.env
  env -i PATH="$PATH" $(< "$(setting EnvironmentFile)") $(setting ExecStart | sed 's#/usr/bin/web#application#; s#/usr/bin/##') > unit.log 2>&1 &
  resolves h13-web.web.default 10.0.0.11
  expect ok 'curl -s 10.0.0.11:8080'
  expect 'h13-web, PASSING' "$(block sh 4)"
fi
