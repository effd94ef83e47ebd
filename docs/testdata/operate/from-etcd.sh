# pages_test.go has unpacked etcd's data directory on m1.
for name in m1 m2 m3 m4; do configure $name; done
sed -i /MUSTER_JOIN/d hosts/m4/etc/muster/server.env
# The client's certificate works only if the page copies etcd's certificates.
mkdir hosts/m1/etc/etcd
mv hosts/m1/etc/muster/tls hosts/m1/etc/etcd/tls
#: before make-mirror
# The imported cluster plays the part of etcd.
on m4 systemctl start muster
#: background make-mirror
#: retry get last
