add_addresses
export XDG_CONFIG_HOME=$work/config
start_server --init 10.0.0.1
muster ctl dc name ams1
muster ctl user add bob --no-password
muster ctl token create --for client --name anne --role root | muster ctl enroll --enroll-file - --profile ./anne
block yaml > cluster.yaml
#: after --prune --yes
muster ctl apply cluster.yaml --check || exit
{ printf 'version: 1\ndc: ams1\n'; block yaml 3; echo 'end: true'; } | muster ctl apply - --yes || exit
muster ctl settings | muster ctl apply - --check || exit
