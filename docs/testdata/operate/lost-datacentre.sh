add_addresses
profile_us() { export MUSTERCTL_ENDPOINTS=10.0.1.1:2379; }
profile_eu() { export MUSTERCTL_ENDPOINTS=10.0.2.1:2379; }

start_datacentre() {
  muster server --name "$host" --data-dir data --listen-client-urls "http://$1:2379" \
    --listen-peer-urls "http://127.0.0.$2:2380" --dns-listen= --allow-insecure >> "$work/$host.log" 2>&1 &
  member=$!
  eventually muster ctl dc name "$host"
}
start_link() { muster link us --endpoints 10.0.2.1:2379 --from 10.0.1.1:2379 --keys /config/=/config/ >> "$work/link.log" 2>&1 & }

on eu start_datacentre 10.0.2.1 2
on us start_datacentre 10.0.1.1 1
on eu start_link
on us muster ctl put /config/primary us
on us muster ctl put /config/limit 10
on us muster ctl snapshot save backup.db
on us muster ctl put /config/limit 20
expect '^20.$' 'on eu muster ctl get /config/limit --print-value-only'
expect '^2.$' 'on eu muster ctl dc list | grep -c current'
kill -9 $member
wait $member
on us rm -r data
#: retry dc list
#: before grep -o
on us muster ctl snapshot restore backup.db --data-dir data --name us --initial-advertise-peer-urls http://127.0.0.1:2380
on us start_datacentre 10.0.1.1 1
#: retry grep -o
#: background muster link us
#: retry dc list
#: before put /config/primary us
#: retry get /config/primary
#: after get /config/primary
on eu muster ctl put /config/limit 30
expect 'holds "/config/limit"' 'on eu muster ctl dc list'
expect 'holds .*/config/limit' 'on eu muster ctl doctor'
on eu muster ctl del /config/limit
expect '^20.$' 'on eu muster ctl get /config/limit --print-value-only'
