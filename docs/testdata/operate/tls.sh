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
