# pages_test.go has unpacked etcd's data directory on m1.
for name in m1 m2 m3 m4; do configure $name; done
sed -i /MUSTER_JOIN/d hosts/m4/etc/muster/server.env
#: before make-mirror
# The imported cluster plays the part of etcd.
on m4 systemctl start muster
#: background make-mirror
#: retry get last
