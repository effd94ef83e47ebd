for name in m2 m3 m4 m5; do configure $name "$(block ini)"; done
for name in m1 m6; do
  configure $name
  sed -i /MUSTER_JOIN/d hosts/$name/etc/muster/server.env
done
on m1 systemctl start muster
muster ctl --endpoints https://10.0.0.1:2379 put greeting hello
#: before m1$ echo MUSTER_JOIN
lose_disk m1
#: retry member remove
#: after member remove
# m4 is removed while it runs, and must stop.
eventually muster ctl member remove "$(muster ctl member list | grep ' m4,' | cut -d, -f1)"
eventually test ! -e hosts/m4/pid
#: background member replace
#: after member replace
eventually grep STATE "$output"
grep -E '^[A-Z_]+=' "$output" >> hosts/m6/etc/muster/server.env
on m6 systemctl start muster
