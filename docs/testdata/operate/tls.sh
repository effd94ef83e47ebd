#: before m1$ sudo systemctl enable
block ini > hosts/m1/etc/muster/server.env
for name in m2 m3; do
  write_settings $name
  cp -r pki/$name hosts/$name/etc/muster/tls
done
#: retry endpoint health
#: before systemctl stop
crash m1 # a harder failure than the page's, with no transfer of leadership
#: retry still here
#: before member replace
# The runbooks use tokens, so check here that they also work with this page's certificates.
has_greeting() { [ "$(muster ctl --endpoints "https://10.0.0.$1:2379" get greeting --print-value-only)" = 'still here' ] || exit; }
data() { echo "$work/hosts/$1/var/lib/muster/data"; }
muster ctl --endpoints https://10.0.0.2:2379 snapshot save backup.db || exit
lose_disk m1 m2 m3
muster ctl snapshot restore backup.db --name m1 --data-dir "$(data m1)" --initial-advertise-peer-urls https://10.0.0.1:2380
for name in m1 m2; do on $name systemctl start muster; done
has_greeting 2
lose_disk m2
on m1 systemctl stop muster
muster ctl cluster recover --data-dir "$(data m1)" || exit
for name in m1 m2 m3; do on $name systemctl start muster; done
has_greeting 3
configure m6 MUSTER_JOIN=
#: background member replace
#: after member replace
eventually grep STATE "$output"
grep -E '^[A-Z_]+=' "$output" >> hosts/m6/etc/muster/server.env
on m6 systemctl start muster
