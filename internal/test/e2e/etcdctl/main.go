// Command etcdctl is etcd's own command-line client, from the etcd release whose protocol Muster
// implements. The compatibility tests build it and run it against Muster.
package main

import "go.etcd.io/etcd/etcdctl/v3/ctlv3"

func main() { ctlv3.MustStart() }
