// Command etcdctl is etcd's own command line, of the release whose wire Muster
// speaks, built for the tests that hold Muster against it.
package main

import "go.etcd.io/etcd/etcdctl/v3/ctlv3"

func main() { ctlv3.MustStart() }
