# Settings for muster-agent.service. Each flag of `muster agent --help` is a key of this file.
# To check this file, run `sudo muster agent validate`.
# See https://github.com/musterhq/muster/blob/main/docs/guides/agent.md

# A token from `muster ctl token create --for agent`, which only the first start needs. To save it:
#   echo TOKEN | sudo install -m 640 -g muster /dev/stdin /etc/muster/agent.token
enroll-file: /etc/muster/agent.token

# For a cluster that does not issue tokens, remove enroll-file and list the members.
#endpoints: [10.0.0.1:2379, 10.0.0.2:2379, 10.0.0.3:2379]

# An enrolled agent serves DNS on 127.0.0.1:8600, unless a member on this host does.
#dns-listen: 127.0.0.1:8600
#http-listen: 127.0.0.1:8521
#metrics-listen: 127.0.0.1:8522

# This host's services. After a change, run `sudo systemctl reload muster-agent`.
#services:
#  - name: web
#    ports: {http: 8080}
#    checks: [{http: /health}]
